package lifecycle

import (
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/migrate/internal/state/stdio"
)

// CheckImage reports everything that would not work at this host.
func CheckImage(c *kind.Check) {
	for _, k := range treeKinds {
		if k.Check != nil {
			k.Check(c)
		}
	}
}

// CheckProcesses reports the settings that would not work at this host.
func CheckProcesses(c *kind.Check) {
	for i := range c.Image.Processes {
		end := c.About(kind.ProcessSubject(i))
		for _, k := range processKinds {
			if k.Check != nil {
				k.Check(c, &c.Image.Processes[i])
			}
		}
		end()
	}
}

func checkFiles(c *kind.Check) {
	file.ReadAhead(c)
	for _, known := range []bool{true, false} { // others look at what these are
		for i := range c.Image.Files {
			if f := &c.Image.Files[i]; known == (f.Identity != nil) {
				end := c.About(kind.FileSubject(i))
				CheckFile(c, f)
				end()
			}
		}
	}
	file.CheckLeftBehind(c)
	c.Shorten()
	file.CheckCarried(c)
}

// CheckFile reports what would not work about one open file, or one that is mapped.
func CheckFile(c *kind.Check, f *image.File) {
	if k := fileKinds[f.Kind]; k.Check != nil {
		k.Check(c, f)
	}
}

// CheckNamed does that for one with an Identity, as far as it is about what is at its path. It need not be of the image.
func CheckNamed(c *kind.Check, f *image.File) {
	if f.Kind == image.FilePipe {
		stdio.CheckFIFO(c, f)
	} else {
		file.RegularFile.Check(c, f)
	}
}

// CheckStorage repeats the checks of an inventory that depend on probes of sharing.
func CheckStorage(c *kind.Check) {
	file.CheckTrees(c)
	for i := range c.Image.Files {
		if f := &c.Image.Files[i]; f.Identity != nil {
			CheckFile(c, f)
		}
	}
	file.CheckLeftBehind(c)
	file.CheckCarried(c)
}
