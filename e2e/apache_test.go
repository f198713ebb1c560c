package e2e

import (
	"fmt"
	"net"
)

// apache is several processes with threads, and one more that starts a program for each question to it.
var apache = server{
	name: "Apache", needs: "apache2",
	// Its workers are no root, who alone may look into a test's directory.
	args: []string{"sh", "-c", "chmod a+x $FILES/.. $FILES/www/count && exec apache2 -D FOREGROUND -f $FILES/apache.conf -c 'PidFile $ASK.pid'"},
	files: map[string]string{
		"apache.conf": `
LoadModule mpm_event_module /usr/lib/apache2/modules/mod_mpm_event.so
LoadModule authz_core_module /usr/lib/apache2/modules/mod_authz_core.so
LoadModule cgid_module /usr/lib/apache2/modules/mod_cgid.so
ServerName moved.test
ServerRoot $FILES
DefaultRuntimeDir $FILES
ErrorLog error.log
ScriptSock cgid
User www-data
Group www-data
Listen $AT:$PORT
StartServers 2
ServerLimit 2
ThreadsPerChild 15
MaxRequestWorkers 30
MaxKeepAliveRequests 0
KeepAliveTimeout 60
DocumentRoot $FILES/www
<Files count>
	Options ExecCGI
	SetHandler cgi-script
</Files>
`,
		"www/small": "as small as that",
		"www/count": "#!/bin/sh\nprintf 'Content-Type: text/plain\\n\\n%s' \"$QUERY_STRING\"\n",
	},
	load: func(l *load) {
		for i := range 12 {
			l.connected(fmt.Sprint("client ", i), func(c *client, conn net.Conn) error {
				return c.ask(conn, func(n int) (string, string) {
					if i%6 > 0 {
						return "/small", "as small as that"
					}
					answer := fmt.Sprintf("%d.%d", i, n)
					return "/count?" + answer, answer
				})
			})
		}
	},
}
