// Writer is like writer.c, with one goroutine and SQLite's translation to Go. Usage: writer MODE
package main

import (
	"database/sql"
	"log"
	"os"
	"time"

	_ "modernc.org/sqlite"
)

func must[T any](result T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return result
}

func main() {
	lasting := must(sql.Open("sqlite", "db"))
	must(lasting.Exec("pragma journal_mode=" + os.Args[1] + "; create table t(writer)"))
	commits := must(os.OpenFile("commits", os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600))
	for n := 1; ; n++ {
		var rows int
		brief := must(sql.Open("sqlite", "db"))
		must([]*sql.DB{brief, lasting}[n%2].Exec("insert into t values(1)"))
		if err := brief.QueryRow("select count(*) from t").Scan(&rows); err != nil || rows != n {
			log.Fatalf("%d commits, but %d rows: %v", n, rows, err)
		}
		must(n, brief.Close())
		must(commits.WriteString("\n"))
		<-time.After(3 * time.Millisecond)
	}
}
