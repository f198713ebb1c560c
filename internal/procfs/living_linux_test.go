package procfs

import (
	"os"
	"os/exec"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// A process is dying from the moment of the signal on, and not only when it is gone.
func TestDying(t *testing.T) {
	const role = "PAGURUS_TEST_DYING" // the guest kernels have no other program
	if os.Getenv(role) != "" {
		<-time.After(time.Minute)
		return
	}
	cmd := exec.Command("/proc/self/exe", "-test.run=^TestDying$")
	cmd.Env = append(os.Environ(), role+"=1")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	p := Process{PID: cmd.Process.Pid}
	lives := !p.Dying()
	killErr := cmd.Process.Kill()
	killed := p.Dying()
	waitErr := unix.Waitid(unix.P_PID, p.PID, new(unix.Siginfo), unix.WEXITED|unix.WNOWAIT, nil)
	zombie := p.Dying()
	_ = cmd.Wait() // it was killed
	if gone := p.Dying(); !lives || !killed || !zombie || !gone || killErr != nil || waitErr != nil {
		t.Errorf("lives %v; dying when killed %v, as a zombie %v, when gone %v; %v, %v", lives, killed, zombie, gone, killErr, waitErr)
	}
}
