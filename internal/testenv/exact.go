package testenv

import "os"

// exactVariable selects how `make test-exact` repeats migrations. Child processes of a test inherit it.
const exactVariable = "PAGURUS_TEST_EXACT"

// AlwaysVerify reports whether every migration is to be compared with a full dump.
func AlwaysVerify() bool { return os.Getenv(exactVariable) == "verify" }

// NoFastPath reports whether agents are to run with the fast path off.
func NoFastPath() bool { return os.Getenv(exactVariable) == "no-fast-path" }
