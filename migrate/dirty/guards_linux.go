package dirty

import (
	"fmt"
	"os"
)

// FindGuards returns the guard pages within ascending ranges, given a process's pagemap file. It needs no
// tracker and changes nothing. Kernels before 6.15 do not reveal guard pages.
func FindGuards(pagemap *os.File, within []Range) (guards []Range, err error) {
	if !hasGuards() {
		return nil, nil
	}
	scanner, arg := Async{pagemap: pagemap}, scanArg{categoryMask: pageIsGuard, returnMask: pageIsGuard}
	for _, r := range within {
		if err := scanner.walk(r, arg, func(p *pageRegion) { guards = push(guards, p.start, p.end) }); err != nil {
			return nil, fmt.Errorf("scanning %#x-%#x for guard pages: %w", r.Start, r.End, err)
		}
	}
	return guards, nil
}
