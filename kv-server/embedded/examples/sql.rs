//! Transfers between accounts in SQL, without a server. Each run moves 10 more.
//!
//! ```text
//! $ cargo run -p flotilla-db --features sql --example sql -- bank.data
//! alice has 90
//! bob has 10
//! ```
#![expect(clippy::print_stdout, reason = "an example shows what it does")]

use flotilla::Db;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let dir = std::env::args().nth(1).ok_or("usage: sql DIR")?;
    let db = Db::open(dir)?;
    let mut sql = db.sql("bank")?;
    sql.execute_script(
        "CREATE TABLE IF NOT EXISTS accounts (name text PRIMARY KEY, balance bigint CHECK (balance >= 0));
         INSERT INTO accounts VALUES ('alice', 100), ('bob', 0) ON CONFLICT DO NOTHING",
    )?;

    // After an error the session is dropped, which rolls the transaction back.
    let add = "UPDATE accounts SET balance = balance + $1 WHERE name = $2";
    sql.execute("BEGIN", &[])?;
    sql.execute(add, &[&-10, &"alice"])?;
    sql.execute(add, &[&10, &"bob"])?;
    sql.execute("COMMIT", &[])?;

    for row in sql.query("SELECT name, balance FROM accounts ORDER BY name", &[])? {
        let (name, balance): (String, i64) = (row.get("name")?, row.get("balance")?);
        println!("{name} has {balance}");
    }
    Ok(db.close()?)
}
