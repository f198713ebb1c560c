package machines

import "testing"

// activatedUnits use the features that depend most on systemd's version.
const activatedUnits = `cd /etc/systemd/system
printf '%s\n' '[Unit]' OnSuccess=mark.service OnFailure=mark.service '[Service]' Type=notify WatchdogSec=5min Restart=always \
	FileDescriptorStoreMax=4 DynamicUser=yes StateDirectory=activated 'ExecStart=python3 /srv/activated.py' \
	'ExecReload=sh -c "echo >>/var/lib/activated/lines"' >activated.service
printf '[Socket]\nListenStream=7005\n' >activated.socket
printf '[Service]\nType=oneshot\nExecStart=touch /run/marked\n' >mark.service
systemctl daemon-reload`

func testActivation(_ *testing.T, c cluster) {
	c.upload("activated.py", "/srv/activated.py")
	c.both(activatedUnits)
	// The answer has the main PID, the first one, and the number of answers.
	const ask = `python3 -c 'import socket; print(socket.create_connection(("127.0.0.1", 7005)).recv(99).decode().strip())'`
	const main = "$(systemctl show --value --property MainPID activated)"
	pid := c.a.sh("systemctl start activated.socket activated; systemctl reload activated; echo " + main)
	c.a.want(ask, pid+" "+pid+" 1")
	private := "/proc/" + pid + "/root/tmp/file"
	c.a.sh("echo kept >" + private)
	for i, answers := range []string{"2", "3"} {
		from, to := []host{c.a, c.b}[i], []host{c.b, c.a}[i]
		from.sh("migratectl move --unit activated --to " + to.Name)
		to.want(ask, pid+" "+pid+" "+answers)
		to.want("systemctl reload activated; wc -l </var/lib/activated/lines; cat "+private, answers+"\nkept")
		to.want("systemctl show --property WatchdogUSec,NFileDescriptorStore activated | sort", "NFileDescriptorStore=2\nWatchdogUSec=5min")
		from.want("echo $(systemctl is-active activated activated.socket)", "inactive inactive")
	}
	c.both("test ! -e /run/marked")
	c.a.want("kill -KILL "+pid+"; while [ "+main+" = "+pid+" ]; do sleep 1; done; "+ask+" | cut -d' ' -f2-", pid+" 4")
	c.a.sh("systemctl stop activated.socket activated")
}
