import java.sql.*;
import java.util.*;

/** Prints what JDBC's metadata says about schema.sql. */
public class Metadata {
    static void print(String title, ResultSet rows) throws SQLException {
        System.out.println(title);
        while (rows.next()) {
            List<String> values = new ArrayList<>();
            for (int at = 1; at <= rows.getMetaData().getColumnCount(); at++) {
                // These two are estimates.
                if (!List.of("cardinality", "pages").contains(rows.getMetaData().getColumnName(at).toLowerCase())) {
                    values.add(rows.getString(at));
                }
            }
            System.out.println(values);
        }
    }

    public static void main(String[] arguments) throws SQLException {
        try (Connection connection = DriverManager.getConnection(arguments[0])) {
            DatabaseMetaData meta = connection.getMetaData();
            print("schemas", meta.getSchemas());
            for (String schema : List.of("public", "billing")) {
                print("tables", meta.getTables(null, schema, "%", null));
                print("columns", meta.getColumns(null, schema, "%", "%"));
            }
            for (String table : List.of("customers", "orders", "lines")) {
                print("primary key", meta.getPrimaryKeys(null, null, table));
                print("imported keys", meta.getImportedKeys(null, null, table));
                print("exported keys", meta.getExportedKeys(null, null, table));
                print("indexes", meta.getIndexInfo(null, null, table, false, true));
                print("row identifier", meta.getBestRowIdentifier(null, null, table, 0, true));
            }
            PreparedStatement query = connection.prepareStatement("SELECT id, state, net FROM billing.orders WHERE state = ?::state");
            query.setString(1, "sent");
            ResultSet rows = query.executeQuery();
            ResultSetMetaData columns = rows.getMetaData();
            for (int at = 1; at <= 3; at++) {
                System.out.println(List.of(columns.getColumnTypeName(at), columns.isNullable(at), columns.isAutoIncrement(at)));
            }
            print("rows", rows);
        }
    }
}
