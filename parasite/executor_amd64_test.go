package parasite

import (
	"crypto/sha256"
	"fmt"
	"testing"
)

// An upgraded agent must recognise the code that a crashed one has left in a process.
func TestReleasedExecutor(t *testing.T) {
	const want = "7d7d41f10f726f5e2ed2600a4daa16c48e5edf2525d0c90b85c4329b91557316"
	if got := fmt.Sprintf("%x", sha256.Sum256(releasedExecutor())); got != want {
		t.Errorf("the executor of 5088287 has the SHA-256 %s, got %s", want, got)
	}
}
