package sample

import (
	"os"
	"testing"
)

func TestCases(t *testing.T) {
	t.Run("good", func(t *testing.T) { t.Log("routine output") })
	t.Run("goodish", func(t *testing.T) { t.Error("the cause") })
}

func TestSkipped(t *testing.T) { t.Skip("a prerequisite is missing") }

func TestCrash(t *testing.T) {
	t.Log("last words")
	os.Exit(3)
}
