import java.nio.file.Files;
import java.nio.file.Path;
import org.flywaydb.core.Flyway;

/** Runs each command of Flyway on the schema in the file that the argument names. */
class WithFlyway {
    public static void main(String[] arguments) throws Exception {
        java.util.logging.LogManager.getLogManager().reset();
        Path folder = Files.createDirectory(Path.of("migrations"));
        // PostgreSQL cannot use a new value of an enum in the transaction that adds it.
        String[] parts = Files.readString(Path.of(arguments[0])).split("(?m)^(?=INSERT)", 2);
        Files.writeString(folder.resolve("V1__schema.sql"), parts[0]);
        Files.writeString(folder.resolve("V2__rows.sql"), parts[1]);
        Files.writeString(folder.resolve("R__view.sql"), "CREATE OR REPLACE VIEW answer AS SELECT 42;");
        String url = "jdbc:postgresql://127.0.0.1:" + System.getenv("PGPORT") + "/" + System.getenv("PGDATABASE");
        Flyway flyway = Flyway.configure().dataSource(url, "postgres", "").locations("filesystem:" + folder).cleanDisabled(false).load();
        System.out.println("migrated " + flyway.migrate().migrationsExecuted + ", then " + flyway.migrate().migrationsExecuted);
        flyway.validate();
        System.out.println("repaired " + flyway.repair().repairActions);
        for (var migration : flyway.info().all()) {
            System.out.println(migration.getDescription() + " " + migration.getState());
        }
        System.out.println("cleaned " + flyway.clean().schemasCleaned);
        System.out.println("baseline " + flyway.baseline().successfullyBaselined);
        flyway.clean();
    }
}
