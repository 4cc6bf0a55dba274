package seriatim.phoenix;

import static org.junit.Assert.assertEquals;

import org.apache.phoenix.exception.SQLExceptionCode;
import org.apache.phoenix.jdbc.PhoenixConnection;

import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;

/** A JDBC session without auto-commit, on tables with a text key K and a text value V. */
final class Session implements AutoCloseable {
    private final Connection connection;

    Session(Connection connection) throws SQLException {
        this.connection = connection;
        connection.setAutoCommit(false);
    }

    void create(String table) throws SQLException {
        execute(
                "CREATE TABLE "
                        + table
                        + " (K VARCHAR PRIMARY KEY, V VARCHAR)"
                        + " TRANSACTIONAL=true, TRANSACTION_PROVIDER='TEPHRA'");
        commit();
    }

    /** Returns the number of rows that the statement changed. */
    int execute(String sql) throws SQLException {
        try (Statement statement = connection.createStatement()) {
            return statement.executeUpdate(sql);
        }
    }

    /** Writes a row, and reads it back: Phoenix buffers writes until a query or the commit. */
    void write(String table, String key, String value) throws SQLException {
        execute("UPSERT INTO " + table + " VALUES ('" + key + "', '" + value + "')");
        assertEquals(
                Arrays.asList(value), query("SELECT V FROM " + table + " WHERE K = '" + key + "'"));
    }

    /** Returns the rows, each with "=" between its columns. */
    List<String> query(String sql) throws SQLException {
        List<String> rows = new ArrayList<>();
        try (Statement statement = connection.createStatement();
                ResultSet result = statement.executeQuery(sql)) {
            while (result.next()) {
                List<String> columns = new ArrayList<>();
                for (int column = 1; column <= result.getMetaData().getColumnCount(); column++) {
                    columns.add(result.getString(column));
                }
                rows.add(String.join("=", columns));
            }
        }
        return rows;
    }

    /** Asserts that the current transaction sees exactly these rows, given as "key=value". */
    void expect(String table, String... rows) throws SQLException {
        assertEquals(
                table, Arrays.asList(rows), query("SELECT K, V FROM " + table + " ORDER BY K"));
    }

    /** Like {@link #expect}, in a transaction of its own. */
    void expectCommitted(String table, String... rows) throws SQLException {
        rollback();
        expect(table, rows);
        commit();
    }

    /** Returns the current write pointer, which each checkpoint changes. */
    long writePointer() throws SQLException {
        return connection.unwrap(PhoenixConnection.class).getMutationState().getWritePointer();
    }

    void commit() throws SQLException {
        connection.commit();
    }

    /** Commits. Returns false for a conflict, and throws for any other error. */
    boolean tryCommit() throws SQLException {
        try {
            commit();
            return true;
        } catch (SQLException error) {
            if (error.getErrorCode()
                    != SQLExceptionCode.TRANSACTION_CONFLICT_EXCEPTION.getErrorCode()) {
                throw error;
            }
            return false;
        }
    }

    void rollback() throws SQLException {
        connection.rollback();
    }

    @Override
    public void close() throws SQLException {
        connection.close();
    }
}
