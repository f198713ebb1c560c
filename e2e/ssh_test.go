package e2e

import (
	"bufio"
	"crypto/sha256"
	"fmt"
	"io"
	"math/rand/v2"
	"os/exec"
	"path/filepath"
	"time"

	"github.com/pagurus-project/pagurus/e2e/testbed"
)

// sshd has people logged in: some type at a terminal, one sends a file.
var sshd = server{
	name: "sshd", needs: "sshd", floods: true,
	args: []string{"sh", "-c", `
		mkdir -p /run/sshd
		ssh-keygen -q -t ed25519 -N "" -f $FILES/key
		exec /usr/sbin/sshd -D -e -f $FILES/sshd.conf -o PidFile=$ASK.pid`},
	files: map[string]string{"sshd.conf": `
ListenAddress $AT:$PORT
HostKey $FILES/key
AuthorizedKeysFile $FILES/key.pub
PermitRootLogin yes
StrictModes no
`},
	load: func(l *load) {
		for i := range 3 {
			l.client(fmt.Sprint("terminal ", i), func(c *client) error {
				return c.logIn(typeLines, "-tt", `stty -echo -onlcr; echo ready; while read -r line; do n=$((n + 1)); echo "$line $n"; done`)
			})
		}
		l.client("sender", func(c *client) error { return c.logIn(sendFile, "sha256sum") })
	},
	after: func(l *load) error { // somebody new
		c := &client{load: l}
		return c.logIn(func(_ *client, _ io.WriteCloser, answers *bufio.Reader) error {
			if answer, err := answers.ReadString('\n'); err != nil || answer != "welcome\n" {
				return fmt.Errorf("%q: %w", answer, err)
			}
			return nil
		}, "echo welcome")
	},
}

// logIn runs ssh, and f with its standard streams. What has been started there has to end by itself, and well.
func (c *client) logIn(f func(c *client, in io.WriteCloser, out *bufio.Reader) error, args ...string) error {
	ssh := exec.CommandContext(c.ctx, "ssh", append([]string{
		"-F", "none", "-i", filepath.Join(c.dir, "key"), "-p", fmt.Sprint(c.at.Port()),
		"-o", "StrictHostKeyChecking=no", "-o", "UserKnownHostsFile=/dev/null", "-o", "LogLevel=ERROR", "root@" + c.at.Addr().String(),
	}, args...)...)
	in, err := ssh.StdinPipe()
	if err != nil {
		return err
	}
	out, err := ssh.StdoutPipe()
	if err != nil {
		return err
	}
	if err := within(c.t, "client", ssh.Start); err != nil {
		return err
	}
	if err := f(c, in, bufio.NewReader(out)); err != nil {
		_ = ssh.Process.Kill()
		_ = ssh.Wait()
		return err
	}
	return ssh.Wait()
}

// typeLines types lines, each when the one before has been answered, and ends with control-D.
func typeLines(c *client, in io.WriteCloser, answers *bufio.Reader) error {
	if line, err := answers.ReadString('\n'); err != nil || line != "ready\r\n" && line != "ready\n" {
		return fmt.Errorf("%q: %w", line, err)
	}
	for n := 1; c.goesOn(); n++ {
		begun := time.Now()
		if err := testbed.Line(in, answers, n); err != nil {
			return err
		}
		c.answered(begun)
		<-time.After(time.Millisecond)
	}
	_, err := io.WriteString(in, "\x04")
	return err
}

// sendFile sends as long as the load goes on, and compares the checksum.
func sendFile(c *client, in io.WriteCloser, answers *bufio.Reader) error {
	random := rand.NewChaCha8([32]byte{2})
	digest := sha256.New()
	piece := make([]byte, 8<<10)
	for c.goesOn() {
		_, _ = random.Read(piece) // never fails
		digest.Write(piece)
		begun := time.Now()
		if _, err := in.Write(piece); err != nil {
			return err
		}
		c.answered(begun)
		<-time.After(4 * time.Millisecond)
	}
	if err := in.Close(); err != nil {
		return err
	}
	if sum, err := answers.ReadString('\n'); err != nil || sum != fmt.Sprintf("%x  -\n", digest.Sum(nil)) {
		return fmt.Errorf("the checksum is %q: %w", sum, err)
	}
	return nil
}
