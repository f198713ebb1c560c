package main

import (
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/migrate"
)

// addStorage adds the flags that answer the questions of a storage plan, apart from --carry-directory.
func addStorage(cmd *cobra.Command, leave *[]string, setAside *bool) {
	cmd.Flags().Var((*pathList)(leave), "leave-directory", "declare that `PATH` stays on the source; a container or unit remembers it (repeatable)")
	cmd.Flags().BoolVar(setAside, "set-aside", false, "keep the destination's own data under another name where carried data replaces it")
}

// A pathList is a repeatable flag.
type pathList []string

func (l *pathList) Type() string   { return "PATH" }
func (l *pathList) String() string { return strings.Join(*l, ",") }

func (l *pathList) Set(text string) error {
	if text == "" { // as from an unset shell variable; it would mean the working directory
		return errors.New("the path must not be empty")
	}
	path, err := filepath.Abs(text)
	if err == nil && !slices.Contains(*l, path) {
		*l = append(*l, path)
	}
	return err
}

// listStorage prints a storage plan. Unless all is set, the places that stay for the same reason share a row.
func listStorage(w io.Writer, places []migrate.DataPlace, all bool) {
	var rows [][]string
	staying, listed := make(map[string]int), make(map[string]bool)
	for _, p := range places {
		if p.Class == migrate.DataStays && !all {
			staying[p.Reason]++
		}
	}
	for _, p := range places {
		path, files, bytes := oneLine(p.Path), "-", "-"
		if n := staying[p.Reason]; p.Class == migrate.DataStays && n > 3 {
			if listed[p.Reason] {
				continue
			}
			listed[p.Reason], path = true, fmt.Sprintf("%s and %d more", path, n-1)
		} else if p.Measured {
			files, bytes = fmt.Sprint(p.Files), size(p.Bytes)
		}
		rows = append(rows, []string{string(p.Class), path, files, bytes, oneLine(p.Reason)})
	}
	if len(rows) > 0 {
		table(w, []string{"DATA", "PATH", "FILES", "SIZE", "REASON"}, rows)
		fmt.Fprintln(w)
	}
}

func searchProgress(p *migrate.Progress) string {
	return "planning storage: " + plural(int(p.SearchedFiles), "file") + " searched"
}
