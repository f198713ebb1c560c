package dirty

// SkipHoles tells the tracker which parts of shared mappings have no page in their object, in ascending order.
// Final does not look for stores there. That holds until the next call of SkipHoles or Collect.
func (a *Async) SkipHoles(holes []Range) { a.holes = holes }

// written returns the unprotected pages of a range. The error is EPERM if a part of it is not registered.
func (a *Async) written(r Range) (written []Range, err error) {
	holes := clip(a.holes, r)
	if len(holes) > 0 {
		// No registered mapping matches, so the kernel checks the registration without walking the page tables.
		unregistered := scanArg{flags: scanCheckWPAsync, categoryMask: pageIsWPAllowed, categoryInverted: pageIsWPAllowed, returnMask: pageIsWPAllowed}
		if err := a.walk(r, unregistered, func(*pageRegion) {}); err != nil {
			return nil, err
		}
	}
	// Asked for this category alone, the kernel takes a fast path over page
	// tables whose entries are all protected.
	arg := scanArg{flags: scanCheckWPAsync, categoryMask: pageIsWritten, returnMask: pageIsWritten}
	for _, part := range subtract([]Range{r}, holes) {
		if err := a.walk(part, arg, func(p *pageRegion) { written = push(written, p.start, p.end) }); err != nil {
			return nil, err
		}
	}
	return written, nil
}
