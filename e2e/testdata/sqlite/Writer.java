import java.io.FileWriter;
import java.sql.Connection;

/** Like writer.c, with one thread. Usage: Writer.java MODE */
public class Writer {
    static Connection connect() throws Exception {
        return new org.sqlite.JDBC().connect("jdbc:sqlite:db", new java.util.Properties());
    }

    static int run(Connection db, String sql) throws Exception {
        try (var statement = db.createStatement()) {
            return statement.execute(sql) ? statement.getResultSet().getInt(1) : 0;
        }
    }

    public static void main(String[] args) throws Exception {
        var lasting = connect();
        run(lasting, "pragma journal_mode=" + args[0]);
        run(lasting, "create table t(writer)");
        for (int n = 1; ; n++) {
            try (var brief = connect(); var commits = new FileWriter("commits", true)) {
                run(n % 2 == 1 ? lasting : brief, "insert into t values(1)");
                int rows = run(brief, "select count(*) from t");
                if (rows != n) throw new AssertionError(n + " commits, but " + rows + " rows");
                commits.write("\n");
            }
            Thread.sleep(3);
        }
    }
}
