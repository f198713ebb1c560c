package main

import (
	"bytes"
	"testing"

	"github.com/pagurus-project/pagurus/internal/compat"
)

func TestReleasedFlags(t *testing.T) {
	compat.FlagGate("migrate-kube", compat.Third, func(args ...string) ([]byte, error) {
		var out bytes.Buffer
		root := newRoot()
		root.SetArgs(args)
		root.SetOut(&out)
		err := root.Execute()
		return out.Bytes(), err
	}).Run(t)
}
