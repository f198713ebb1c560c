package kubernetes

import (
	"errors"
	"os/exec"
	"testing"

	"github.com/pagurus-project/pagurus/internal/testenv"
)

func TestTokenSearch(t *testing.T) {
	testenv.Root(t)
	for _, c := range []struct {
		value  string
		budget int
		want   error
	}{
		{"nothing", searchBudgetBytes, nil},
		{"nothing", 4096, errMayHoldToken},
		{"eyJhbGciOiJSUzI1NiJ9", searchBudgetBytes, errMayHoldToken},
	} {
		cmd := exec.Command("sh", "-c", "echo; read line")
		cmd.Env = []string{"VALUE=" + c.value}
		in, err1 := cmd.StdinPipe()
		out, err2 := cmd.StdoutPipe()
		if err := errors.Join(err1, err2, cmd.Start()); err != nil {
			t.Fatal(err)
		}
		_, err := out.Read(make([]byte, 1))
		if got := (&tokenSearch{budget: c.budget}).process(cmd.Process.Pid); err != nil || !errors.Is(got, c.want) {
			t.Errorf("%+v: got %v, %v", c, got, err)
		}
		in.Close()
		_ = cmd.Wait() // read fails
	}
}
