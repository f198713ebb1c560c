// Usage: writer MODE [KEY]. Two threads each insert rows through a lasting connection and through a series of short
// ones, which also count the rows. Each commit adds a line to the file "commits". Any error ends the program.
#include <pthread.h>
#include <sqlite3.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

static const char *key;

static int take(void *result, int columns, char **row, char **names) {
	*(long *)result = atol(row[0]);
	return 0;
}

static long run(sqlite3 *db, char *sql) {
	long result = 0;
	if (sqlite3_exec(db, sql, take, &result, NULL) != SQLITE_OK) {
		fprintf(stderr, "%s: %s\n", sql, sqlite3_errmsg(db));
		exit(1);
	}
	sqlite3_free(sql);
	return result;
}

static sqlite3 *open_database(void) {
	sqlite3 *db;
	sqlite3_open("db", &db);
	sqlite3_busy_timeout(db, 600000);
	if (key)
		run(db, sqlite3_mprintf("pragma key=%Q; pragma kdf_iter=10", key));
	return db;
}

static void *write_rows(void *name) {
	sqlite3 *lasting = open_database();
	for (long n = 1;; n++) {
		sqlite3 *brief = open_database();
		run(n % 2 ? lasting : brief, sqlite3_mprintf("insert into t values(%Q)", name));
		long rows = run(brief, sqlite3_mprintf("select count(*) from t where writer=%Q", name));
		if (rows != n) {
			fprintf(stderr, "%ld commits, but %ld rows\n", n, rows);
			exit(1);
		}
		sqlite3_close(brief);
		FILE *commits = fopen("commits", "a");
		fputs("\n", commits);
		fclose(commits);
		usleep(3000);
	}
}

int main(int argc, char **argv) {
	key = argv[2];
	run(open_database(), sqlite3_mprintf("pragma journal_mode=%s; create table t(writer)", argv[1]));
	pthread_t other;
	pthread_create(&other, NULL, write_rows, "other");
	write_rows("main");
}
