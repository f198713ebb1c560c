package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/lab/kubelab"
)

// databaseCluster has PostgreSQL and SQLite in its image, and the chart's own pods.
func databaseCluster(t *testing.T) *cluster {
	prerequisites(t)
	testenv.Tool(t, "psql")
	versions, _ := filepath.Glob("/usr/lib/postgresql/*") // the pattern is well-formed
	files := []string{"/usr/share/postgresql", "/usr/share/zoneinfo/UTC"}
	for _, name := range []string{"bin/postgres", "bin/initdb", "lib/plpgsql.so", "lib/dict_snowball.so"} {
		files = append(files, filepath.Join(versions[len(versions)-1], name))
	}
	return bareCluster(t, 3, kubelab.Options{Images: []string{bin + "/pagurus-image.tar"}, LocalPath: true, Programs: []string{testenv.Tool(t, "sqlite3")}, Files: files})
}

// sqlClient returns a command that sends its input to a database's Service.
func (c *cluster) sqlClient(app string) string {
	address := c.kubectl("get", "service", app, "-o=jsonpath={.spec.clusterIP}")
	if app == "sqlite" {
		return "busybox nc -w 60 " + address + " 5432"
	}
	return "psql -XAtq -v ON_ERROR_STOP=1 -U nobody -d postgres -h " + address
}

// query waits until the database answers.
func (c *cluster) query(app, sql string) (out string) {
	c.await("an answer of "+app, func() bool {
		var code int
		out, code = c.try("sh", "-c", `echo "$0" | timeout 10 `+c.sqlClient(app), sql)
		return code == 0 && out != ""
	})
	return out
}

// A ledger commits rows over one connection, and counts all of them after each.
type ledger struct {
	app, table, stop string
	last             checker
}

func (c *cluster) ledger(app, table string) ledger {
	const script = `{ echo "create table $0 (n int primary key);"
		while [ ! -e $1 ]; do n=$((n+1)); echo "insert into $0 values ($n);"; echo "select case count(*) when $n then 'ready ' else 'wrong ' end || $n from $0;"; sleep 0.05; done
		echo "select 'done $n';"; } | $2 2>&1 || echo failed`
	c.query(app, "select 1;")
	stop := c.t.TempDir() + "/stop"
	return ledger{app, table, stop, c.lastLineOf(nodeC, "sh", "-c", script, table, stop, c.sqlClient(app))}
}

// finish returns the number of acknowledged rows.
func (c *cluster) finish(l ledger) (rows string) {
	c.progress(l.last)
	c.check(os.WriteFile(l.stop, nil, 0o600))
	c.await("the last commit", func() (done bool) { rows, done = strings.CutPrefix(l.last(), "done "); return done })
	return rows
}

// TestDatabases drains two databases with their claims, cuts the old node off, and restarts them in every way.
func TestDatabases(t *testing.T) {
	c := databaseCluster(t)
	t.Cleanup(func() {
		t.Log(c.try("sh", "-c", "kubectl get pods,podmigrations,pvc,pv -o wide"))
	})
	manifest := root + "/kube/e2e/testdata/databases.yaml"
	c.kubectl("cordon", nodeB)
	c.kubectl("apply", "--server-side", "-f", manifest)
	c.awaitReady("postgres")
	c.awaitReady("sqlite")
	c.install(restartCommand, `controller.nodeSelector.kubernetes\.io/hostname=`+nodeC)
	c.kubectl("uncordon", nodeB)
	ledgers := []ledger{c.ledger("postgres", "a"), c.ledger("postgres", "b"), c.ledger("sqlite", "a")}

	survey := []string{"migrate-kube", "check", "--node", nodeA}
	_, hint, _ := strings.Cut(c.expect(2, survey, "ReadWriteOnce", "2 of 2 pods"), "copy volumes: ")
	c.expect(1, []string{"kubectl", "auth", "can-i", "--as=system:serviceaccount:" + system + ":pagurus-controller", "get", "pv"})
	c.sh("cd " + root + "; " + hint[:strings.Index(hint, ")")])
	c.expect(0, survey)

	claims := func() string {
		return c.kubectl("get", "pvc", `-o=jsonpath={range .items[*]}{.metadata['name', 'labels', 'ownerReferences']} {.metadata.annotations.example\.com/backup} {.status.phase};{end}`)
	}
	before, stop := claims(), c.guard("postgres", "sqlite")
	c.optIn("required")
	c.drainAll(nodeA)
	c.kubectl("wait", "podmigrations", "--all", "--for=condition=Succeeded")
	c.noRestarts()
	stop()
	c.equal("the claims", claims(), before)
	c.equal("a liveness probe", c.pod("postgres").Spec.Containers[0].LivenessProbe != nil, true)
	c.equal("the old volumes", c.volumes("pagurus.io/replaced"), "Released Retain Released Retain")
	c.equal("the new volumes", c.volumes("!pagurus.io/replaced"), "Bound Delete Bound Delete")

	c.check(c.host(nodeA).SetLink(false))
	var rows []string
	for _, l := range ledgers {
		rows = append(rows, c.finish(l))
	}
	const both = " statefulset/postgres deployment/sqlite"
	for _, restart := range []string{
		"kubectl delete pods --all",
		"kubectl scale --replicas=0" + both + "; while kubectl get pods -o name | grep -q .; do sleep 1; done; kubectl scale --replicas=1" + both,
		"sed 's/version: one/version: two/' " + manifest + " | kubectl apply --server-side -f -; kubectl rollout restart" + both,
	} {
		c.sh(restart + "; kubectl rollout status" + both)
		for i, l := range ledgers {
			c.awaitReady(l.app)
			c.equal(fmt.Sprintf("the rows of %s after %q", l.app, restart), c.query(l.app, "select count(*) from "+l.table+";"), rows[i])
		}
	}

	c.check(c.host(nodeA).SetLink(true))
	c.kubectl("delete", "-f", manifest)
	c.kubectl("annotate", "--overwrite", "pv", "-l", "pagurus.io/replaced", "pagurus.io/keep-until=2000-01-01T00:00:00Z")
	c.await("all volumes to be reclaimed", func() bool { return c.volumes("") == "" })
	c.equal("the nodes' directories", c.on(nodeA, "ls", kubelab.VolumesDir)+c.on(nodeB, "ls", kubelab.VolumesDir), "")
}
