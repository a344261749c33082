// pgx: its five query modes, batches, savepoints, binary COPY, LISTEN and cancel.
package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

var ctx = context.Background()

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

// describe returns the fields of a server's error, and panics on any other error.
func describe(err error) string {
	var fields *pgconn.PgError
	if !errors.As(err, &fields) {
		check(err)
		return "no error"
	}
	return fmt.Sprintln(fields.Code, fields.Message, fields.Detail, fields.Position, fields.TableName, fields.ConstraintName)
}

func show(conn *pgx.Conn, query string, arguments ...any) {
	rows, _ := conn.Query(ctx, query, arguments...)
	for rows.Next() {
		fmt.Println(must(rows.Values())...)
	}
	fmt.Println(query, rows.CommandTag(), describe(rows.Err()))
}

func types(conn *pgx.Conn) {
	must(conn.Exec(ctx, `CREATE TABLE kinds (b bool, s int2, i int4, l int8, f float4, d float8, n numeric(12, 3), t text, y bytea,
		u uuid, day date, at timestamptz, span interval, j jsonb, numbers int8[], words text[])`))
	for _, mode := range []pgx.QueryExecMode{
		pgx.QueryExecModeCacheStatement, pgx.QueryExecModeCacheDescribe, pgx.QueryExecModeDescribeExec,
		pgx.QueryExecModeExec, pgx.QueryExecModeSimpleProtocol,
	} {
		at := time.Date(2024, 2, 29, 1, 2, 3, 4000, time.UTC)
		show(conn, "INSERT INTO kinds VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16) RETURNING *",
			mode, true, int16(-2), 3, int64(1)<<62, float32(0.5), 1e-9, "12.3456", "it's é", []byte{0, 255},
			"a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11", at, at, 90*time.Minute, `{"a": [1]}`, []int64{1, -2}, []string{"a b", ""})
		show(conn, "SELECT count(*), sum(n), NULL FROM kinds WHERE l = ANY($1) AND at <= $2", mode, []int64{1 << 62}, at)
	}
	for _, field := range must(conn.Prepare(ctx, "all", "SELECT *, i + 1 FROM kinds")).Fields {
		fmt.Println(field.Name, field.TableOID != 0, field.TableAttributeNumber, field.DataTypeOID, field.DataTypeSize, field.TypeModifier)
	}
	check(conn.Deallocate(ctx, "all"))
}

func writes(conn *pgx.Conn) {
	must(conn.Exec(ctx, "CREATE TABLE t (id int8 PRIMARY KEY, name text)"))
	source := pgx.CopyFromSlice(2000, func(at int) ([]any, error) { return []any{at, fmt.Sprint("row ", at)}, nil })
	fmt.Println(must(conn.CopyFrom(ctx, pgx.Identifier{"t"}, []string{"id", "name"}, source)))

	// A batch is one transaction.
	for _, last := range []int{0, 5001} {
		batch := &pgx.Batch{}
		batch.Queue("INSERT INTO t VALUES ($1, $2)", 5000, "batched")
		batch.Queue("UPDATE t SET name = name || $1 WHERE id >= $2", "!", 1999)
		batch.Queue("INSERT INTO t VALUES ($1, $2)", last, nil)
		fmt.Println(describe(conn.SendBatch(ctx, batch).Close()))
		show(conn, "SELECT * FROM t WHERE id >= 1999 ORDER BY id")
	}

	outer := must(conn.BeginTx(ctx, pgx.TxOptions{IsoLevel: pgx.Serializable, AccessMode: pgx.ReadWrite}))
	show(conn, "DELETE FROM t WHERE id >= $1", 10)
	inner := must(outer.Begin(ctx))
	show(conn, "UPDATE t SET id = 1 WHERE id = 2")
	fmt.Println(string(conn.PgConn().TxStatus()))
	check(inner.Rollback(ctx))
	check(outer.Commit(ctx))
	show(conn, "SELECT count(*) FROM t")
	show(conn, "SELECT name FROM t WHERE nothing = $1", 1)
}

func main() {
	conn := must(pgx.Connect(ctx, ""))
	check(conn.Ping(ctx))
	types(conn)
	writes(conn)

	other := must(pgx.Connect(ctx, ""))
	must(other.Exec(ctx, "LISTEN events"))
	must(conn.Exec(ctx, "SELECT pg_notify($1, $2)", "events", "hello"))
	notification := must(other.WaitForNotification(ctx))
	fmt.Println(notification.Channel, notification.Payload, notification.PID == conn.PgConn().PID())

	// A cancel that arrives before the statement has no effect, so it is repeated.
	go func() {
		for range time.Tick(200 * time.Millisecond) {
			check(other.PgConn().CancelRequest(ctx))
		}
	}()
	show(other, "SELECT pg_sleep(60)")

	_, err := pgx.Connect(ctx, "password=wrong")
	fmt.Println(describe(err))
	fmt.Println("end")
}
