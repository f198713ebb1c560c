package pageserver

// Intersect returns the pages that are in both sets.
func (p PageSet) Intersect(other PageSet) PageSet {
	return p.masked(other, 0)
}

// Without returns the pages that are in p but not in other.
func (p PageSet) Without(other PageSet) PageSet {
	return p.masked(other, ^uint64(0))
}

// masked returns p AND (other XOR invert).
func (p PageSet) masked(other PageSet, invert uint64) PageSet {
	result := make(PageSet)
	for at, chunk := range p {
		var words [chunkWords]uint64
		if mask := other[at]; mask != nil {
			words = *mask
		}
		for i := range words {
			words[i] = chunk[i] & (words[i] ^ invert)
		}
		if words != [chunkWords]uint64{} {
			result[at] = &words
		}
	}
	return result
}
