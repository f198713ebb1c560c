//go:build seeded

package seeded

import (
	"math/rand"
	"runtime"
	"testing"
	"testing/cryptotest"
	"testing/synctest"
)

// These are described in plain.go.

func Main(m *testing.M) int { return m.Run() }

func Test(t *testing.T, seed uint64, f func(*testing.T)) {
	rand.Seed(int64(seed))
	runtime.SeededBegin(seed)
	synctest.Test(t, func(t *testing.T) {
		cryptotest.SetGlobalRandom(t, seed)
		f(t)
	})
}

type Process = runtime.SeededProcess

func Become(p *Process) (was *Process) { return runtime.SeededBecome(p) }
