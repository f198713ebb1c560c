package image

// EarlyBirths finds those who are in the session of an ancestor that their parent has left since, as all between the two have:
// they were born before setsid(2), and so must their shells be. For each of them, and for all between, it tells the session to be born in.
func EarlyBirths(all []ProcessState) map[int]int {
	byPID, early := make(map[int]*ProcessState, len(all)), make(map[int]int)
	for i := range all {
		byPID[all[i].PID] = &all[i]
	}
	for i := range all {
		p := &all[i]
		line, ancestor := []int{p.PID}, byPID[p.PPID]
		for ancestor != nil && ancestor.SID == ancestor.PID && ancestor.SID != p.SID && len(line) <= len(all) {
			if born := early[ancestor.PID]; born != 0 && born != p.SID { // somebody has adopted one of the two
				break
			}
			line, ancestor = append(line, ancestor.PID), byPID[ancestor.PPID]
		}
		if len(line) > 1 && ancestor != nil && ancestor.SID == p.SID {
			for _, pid := range line {
				early[pid] = p.SID
			}
		}
	}
	return early
}
