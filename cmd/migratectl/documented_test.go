package main

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// TestDocumentedCommands parses, without running them, the lines of the manual
// that start with "migratectl".
func TestDocumentedCommands(t *testing.T) {
	pages, err := filepath.Glob("../../docs/*.md")
	if err != nil {
		t.Fatal(err)
	}
	example := regexp.MustCompile(`(?m)^(?:\$ )?migratectl ((?:'[^']*'|"[^"]*"|\\\n|[^\n#|>;&])+)`)
	word := regexp.MustCompile(`'[^']*'|"[^"]*"|[^\s\\]+`)
	found := false
	for _, page := range append(pages, "../../README.md") {
		if filepath.Base(page) == "cli.md" {
			continue // generated; its prose can start with the program's name
		}
		content, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		for _, match := range example.FindAllStringSubmatch(string(content), -1) {
			found = true
			args := word.FindAllString(match[1], -1)
			for i := range args {
				args[i] = strings.Trim(args[i], `'"`)
			}
			if err := parseCommandLine(args); err != nil {
				t.Errorf("%s: %s: %v", page, match[0], err)
			}
		}
	}
	if !found {
		t.Error("found no example commands")
	}
}

func parseCommandLine(args []string) error {
	cmd, rest, err := newRoot().Find(args)
	if err != nil {
		return err
	}
	if !cmd.Runnable() {
		return fmt.Errorf("%s needs a subcommand", cmd.CommandPath())
	}
	if err := cmd.ParseFlags(rest); err != nil {
		return err
	}
	if err := cmd.ValidateArgs(cmd.Flags().Args()); err != nil {
		return err
	}
	return cmd.ValidateRequiredFlags()
}
