package main

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/migrate"
)

// A hint gives its best remedy first. This file combines those that are flags, also for agents of earlier releases.

const shellWord = `(?:[\w/.+@%=:,-]*[\w/+@%=-]|(?:'[^']*'|\\')+)`

var (
	// remedyFlag matches the flags that can resolve a blocker, with their values.
	remedyFlag = regexp.MustCompile(`--(?:(?:carry|leave)-directory (?:/|\B)` + shellWord + `|with \d+|with-address [0-9a-f]*[.:][0-9a-f.:]*[0-9a-f]|` +
		`accept [a-z-]+|ignore-cpu-features ` + shellWord + `|carry-files(?:=overwrite)?|set-aside|transfer-boot|drop-connections|` +
		`unix-sockets close|syslog reconnect|stdio detach|pids (?:private|auto))`)
	selectorFlag = regexp.MustCompile(`--(?:container|project|pod) ` + shellWord)
	hintCommand  = regexp.MustCompile("`migratectl move [^`]*`")
	// alternative matches what separates two remedies.
	alternative = regexp.MustCompile(`;|\bor\b`)
	// costlyFlag matches the flags that give something up.
	costlyFlag = regexp.MustCompile(`^--(accept|leave|drop|unix|stdio|ignore)`)
)

// remedyOf returns the flags of the first remedy in a hint that has any.
func remedyOf(hint string) (flags []string) {
	if command := hintCommand.FindStringIndex(hint); command != nil {
		return append(selectorFlag.FindAllString(hint[command[0]:command[1]], -1), remedyFlag.FindAllString(hint[:command[1]], -1)...)
	}
	end := 0
	for _, at := range remedyFlag.FindAllStringIndex(hint, -1) {
		if end > 0 && alternative.MatchString(hint[end:at[0]]) {
			break
		}
		flags, end = append(flags, hint[at[0]:at[1]]), at[1]
	}
	return flags
}

// ruinous matches the remedies that are never combined with others. They lose data, replace the destination's
// programs, start a second copy or leave a service that does not work.
var ruinous = regexp.MustCompile(`^(--accept (database|lost|host-name|supervised|file-missing|file-differs)|--carry-files=overwrite)$`)

// remedies returns the flags that resolve blockers, and the codes of those that need something else.
func remedies(blockers []migrate.Finding) (flags []string, others []string) {
	for _, b := range blockers {
		own := remedyOf(b.Hint)
		if ruinous.MatchString(strings.Join(own, " ")) {
			own = nil
		}
		if len(own) == 0 && b.Code != migrate.CodeNoHost && !slices.Contains(others, string(b.Code)) {
			others = append(others, string(b.Code))
		}
		for _, flag := range own {
			if !slices.Contains(flags, flag) {
				flags = append(flags, flag)
			}
		}
	}
	all := slices.Clone(flags)
	return slices.DeleteFunc(flags, func(flag string) bool {
		return slices.ContainsFunc(all, func(other string) bool { return implies(other, flag) })
	}), others
}

// implies reports a flag that makes another unnecessary, or that the other would contradict.
func implies(flag, other string) bool {
	dir, carries := strings.CutPrefix(flag, "--carry-directory ")
	if other == "--carry-files" {
		return carries || flag == "--carry-files=overwrite"
	}
	_, path, _ := strings.Cut(other, "-directory ")
	return carries && flag != other && strings.HasPrefix(strings.Trim(path, "'")+"/", strings.Trim(dir, "'")+"/")
}

// withCommand ends a refusal with the command that resolves all that flags can resolve. args are those of the refused move or check.
func withCommand(refusal error, blockers []migrate.Finding, args []string) error {
	command := moveCommand(args)
	flags, others := remedies(blockers)
	flags = slices.DeleteFunc(flags, func(flag string) bool {
		return strings.Contains(strings.ReplaceAll(command, "=", " ")+" ", " "+strings.ReplaceAll(flag, "=", " ")+" ")
	})
	if refusal == nil || len(flags) == 0 || slices.ContainsFunc(flags, selectorFlag.MatchString) && !selectorFlag.MatchString(strings.ReplaceAll(command, "=", " ")) {
		return refusal // a PID cannot be combined with names, so the hint's own command stands
	}
	heading := "To migrate it"
	if len(others) > 0 {
		heading = fmt.Sprintf("First follow the hints for %s. Then, to migrate it", strings.Join(others, ", "))
	}
	if slices.ContainsFunc(flags, costlyFlag.MatchString) {
		heading += " at the cost described above"
	}
	return fmt.Errorf("%w\n%s, run:\n  %s", refusal, heading, oneLine(command+" "+strings.Join(flags, " ")))
}

// moveCommand quotes the arguments of a move, and turns those of a check with a destination into a move's.
func moveCommand(args []string) string {
	verb := slices.IndexFunc(args, func(arg string) bool { return arg == "check" || arg == "move" })
	moves := slices.ContainsFunc(args, func(arg string) bool { return arg == "--to" || strings.HasPrefix(arg, "--to=") })
	words := []string{"migratectl"}
	for i, arg := range args {
		if i == verb && moves {
			arg = "move"
		}
		if arg != "--all" {
			words = append(words, migrate.ShellQuote(arg))
		}
	}
	return strings.Join(words, " ")
}
