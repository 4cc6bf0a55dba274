//! TPC-C on PostgreSQL at `SERIALIZABLE`. Each terminal has a connection.
//!
//! Each transaction is one prepared statement, and takes one round trip, so no row stays locked while the client works. A transaction
//! that only reads says so, which spares the others some serialization failures.

use futures_util::future::join3;
use seriatim_kv::BoxError;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Statement};

use super::conditions::Effect;
use super::input::{Customer, Input, Line, now};
use super::schema::{HISTORY, Row, TABLES, Table, YTD};
use super::system::{System, Terminal};
use crate::calls::{sql_state, with_plain_retries};
use crate::host::postgres::{PostgresHost, Session};
use crate::rounds::Cpu;
use seriatim_check::error::{CheckError, asking};
use seriatim_check::harness::run::Run;

/// With the default limit, the predicate locks on 32 pages of a table become a lock on the whole table.
const SETTINGS: &str = "fsync=on synchronous_commit=on max_pred_locks_per_transaction=1024";
/// Each statement is planned once, and reads through indexes, since a sequential scan would take a predicate lock on its whole table.
/// Nested loops lock rows in the order of the input. Serialization failures stay out of the log.
const SESSION: &str = "SET default_transaction_isolation = serializable; SET plan_cache_mode = force_generic_plan;
    SET enable_seqscan = off; SET enable_bitmapscan = off; SET enable_hashjoin = off; SET enable_mergejoin = off;
    SET jit = off; SET log_min_messages = fatal";
const INDEXES: &str = "CREATE INDEX ON customer (w, d, last_name, first_name, c); CREATE INDEX ON orders (w, d, c, o)";

/// Parameters: warehouse, district, customer, date, and arrays of suppliers, items and quantities. An unused item has no price, so
/// its line violates `NOT NULL`, and the order is rolled back.
const NEW_ORDER: &str = "
    WITH numbered AS (UPDATE district SET next_order = next_order + 1 WHERE (w, d) = ($1, $2) RETURNING next_order - 1 AS o, tax),
    wanted AS MATERIALIZED (
        SELECT o, x.*, item.price, item.text
        FROM numbered, unnest($5, $6, $7) WITH ORDINALITY AS x (w, i, quantity, n) LEFT JOIN item USING (i)),
    taken AS (
        UPDATE stock s SET quantity = s.quantity - x.quantity + CASE WHEN s.quantity - x.quantity < 10 THEN 91 ELSE 0 END,
            ytd = ytd + x.quantity, orders = orders + 1, remote = remote + (x.w <> $1)::int
        FROM wanted x WHERE (s.w, s.i) = (x.w, x.i)
        RETURNING n, s.quantity AS held, substr(s.text, $2::int * 24 - 23, 24) AS info),
    placed AS (INSERT INTO orders SELECT $1, $2, o, 0, $3, cardinality($5), ($1 = ALL ($5))::int, $4 FROM numbered),
    queued AS (INSERT INTO new_order SELECT $1, $2, o FROM numbered),
    listed AS (
        INSERT INTO order_line SELECT $1, $2, o, n, 0, quantity * price, i, w, quantity, info FROM wanted LEFT JOIN taken USING (n))
    SELECT price, text, held, (SELECT tax FROM numbered), (SELECT tax FROM warehouse WHERE w = $1),
        (SELECT ARRAY[discount, last_name, bad_credit] FROM customer WHERE (w, d, c) = ($1, $2, $3))
    FROM wanted JOIN taken USING (n)";

/// Selects a customer of warehouse `$1` and district `$2` by the ID `$3`, or by the last name `$4` if the ID is 0.
const CHOSEN: &str = "(c.w, c.d, c.c) = ($1, $2, CASE WHEN $3 > 0 THEN $3 ELSE (
    SELECT (array_agg(c ORDER BY first_name, c))[(count(*) + 1) / 2] FROM customer WHERE (w, d, last_name) = ($1, $2, $4)) END)";

/// The two starts of a payment. Parameters: those of [`CHOSEN`], then warehouse, district, amount and date.
const UPDATE_YTD: &str = "
    WITH first AS (UPDATE warehouse SET ytd = ytd + $7 WHERE w = $5 RETURNING text AS warehouse),
    place AS (UPDATE district SET ytd = ytd + $7 FROM first WHERE (w, d) = ($5, $6) RETURNING warehouse, text AS district)";
const APPEND_YTD: &str = "
    WITH added AS (INSERT INTO ytd VALUES ($5, 0, $7), ($5, $6, $7)),
    place AS (SELECT warehouse.text AS warehouse, a.text AS district FROM warehouse JOIN address a USING (w) WHERE (w, d) = ($5, $6))";
const PAYMENT: &str = "{start},
    payer AS (
        UPDATE customer c SET balance = balance - $7, paid = paid + $7, payments = payments + 1,
            text = CASE WHEN bad_credit = 0 THEN text ELSE left(concat_ws(' ', c, $2, $1, $6, $5, $7, text), 500) END
        FROM place WHERE {chosen} RETURNING *),
    noted AS (INSERT INTO history SELECT w, d, c, payments, $5, $6, $7, $8, left(warehouse, 18) FROM payer)
    SELECT * FROM payer";

const ORDER_STATUS: &str = "
    SELECT c.balance, c.first_name, c.last_name, newest.*, l.*
    FROM customer c, LATERAL (SELECT o, carrier, date FROM orders WHERE (w, d, c) = ($1, $2, c.c) ORDER BY o DESC LIMIT 1) newest,
        LATERAL (SELECT i, supplier, quantity, amount, delivered FROM order_line WHERE (w, d, o) = ($1, $2, newest.o)) l
    WHERE {chosen}";

/// Parameters: warehouse, carrier and date. The result has a row for each delivered order.
const DELIVERY: &str = "
    WITH oldest AS MATERIALIZED (
        SELECT x.d, (SELECT min(o) FROM new_order WHERE (w, d) = ($1, x.d)) AS o FROM generate_series(1, 10) AS x (d)),
    removed AS (DELETE FROM new_order n USING oldest x WHERE (n.w, n.d, n.o) = ($1, x.d, x.o) RETURNING x.*),
    carried AS (UPDATE orders t SET carrier = $2 FROM removed x WHERE (t.w, t.d, t.o) = ($1, x.d, x.o) RETURNING x.*, c),
    dated AS (UPDATE order_line l SET delivered = $3 FROM carried x WHERE (l.w, l.d, l.o) = ($1, x.d, x.o) RETURNING x.*, amount)
    UPDATE customer c SET balance = balance + total, deliveries = deliveries + 1
    FROM (SELECT d, o, c, sum(amount)::bigint AS total FROM dated GROUP BY d, o, c) x
    WHERE (c.w, c.d, c.c) = ($1, x.d, x.c) RETURNING x.d, x.o";

/// Parameters: warehouse, district and threshold.
const STOCK_LEVEL: &str = "
    SELECT count(*) FROM stock WHERE w = $1 AND quantity < $3 AND i = ANY (ARRAY(
        SELECT i FROM order_line WHERE (w, d) = ($1, $2) AND o >= (SELECT next_order - 20 FROM district WHERE (w, d) = ($1, $2))))";

pub struct OnPostgres {
    host: PostgresHost,
    has_counters: bool,
}

impl OnPostgres {
    pub fn start(
        run: &Run,
        has_counters: bool,
        cache_mb: Option<u32>,
        terminals: u16,
    ) -> Result<OnPostgres, CheckError> {
        let buffers = cache_mb.map(|mb| format!("shared_buffers={mb}MB")).unwrap_or_default();
        let host = PostgresHost::start(run, terminals, &format!("{SETTINGS} {buffers}"))?;
        host.session.ask(&format!("SET search_path = {}", host.schema))?;
        for &Table { name, key, numbers, text_bytes } in TABLES {
            let mut columns = Vec::from_iter(key.iter().map(|column| format!("{column} integer NOT NULL")));
            columns.extend(numbers.iter().map(|column| format!("{column} bigint NOT NULL")));
            columns.extend((text_bytes > 0).then(|| "text text NOT NULL".into()));
            // No transaction reads these two tables.
            let is_indexed = ![HISTORY.name, YTD.name].contains(&name);
            columns.extend(is_indexed.then(|| format!("PRIMARY KEY ({})", key.join(", "))));
            host.session.ask(&format!("CREATE TABLE {name} ({}) WITH (fillfactor = 90)", columns.join(", ")))?;
        }
        Ok(OnPostgres { host, has_counters })
    }
}

impl System for OnPostgres {
    fn setup(&self) -> String {
        format!("{}, SERIALIZABLE, one prepared statement for each transaction", self.host.description)
    }

    fn insert(&self, rows: &[Row]) -> Result<(), BoxError> {
        let values = |Row { columns, text, .. }: &Row| {
            let mut values = Vec::from_iter(columns.iter().map(i64::to_string));
            values.extend((!text.is_empty()).then(|| format!("'{text}'")));
            format!("({})", values.join(","))
        };
        for Table { name, .. } in TABLES {
            let rows = Vec::from_iter(rows.iter().filter(|row| row.table.name == *name).map(values));
            if !rows.is_empty() {
                self.host.session.ask(&format!("INSERT INTO {name} VALUES {}", rows.join(",")))?;
            }
        }
        Ok(())
    }

    fn finish_loading(&self, _: &Run) -> Result<(), CheckError> {
        self.host.session.ask(INDEXES)?;
        self.host.take_over_vacuum()?;
        self.host.session.ask("CHECKPOINT").map(drop)
    }

    fn terminal(&self) -> Result<Terminal<'_>, CheckError> {
        let session = Session::open(&self.host.url)?;
        session.ask(&format!("{SESSION}; SET search_path = {}", self.host.schema))?;
        let (Session(connection), start) = (session, if self.has_counters { APPEND_YTD } else { UPDATE_YTD });
        let prepare = |text: &str, numbers, arrays| {
            let text = text.replace("{start}", start).replace("{chosen}", CHOSEN);
            let types = [vec![Type::INT8; numbers], vec![Type::INT8_ARRAY; arrays]].concat();
            let prepared = connection.run(async |client| client.prepare_typed(&text, &types).await);
            prepared.map_err(asking("prepare a statement"))
        };
        let statements = [
            prepare(NEW_ORDER, 4, 3)?,
            prepare(PAYMENT, 8, 0)?,
            prepare(ORDER_STATUS, 4, 0)?,
            prepare(DELIVERY, 3, 0)?,
            prepare(STOCK_LEVEL, 3, 0)?,
        ];
        Ok(Box::new(move |input, attempts| {
            with_plain_retries(|| {
                *attempts += 1;
                connection.run(async |client| attempt(client, &statements[input.kind()], input).await)
            })
        }))
    }

    fn scan(&self, table: &Table, visit: &mut dyn FnMut(&[i64])) -> Result<(), BoxError> {
        let columns = [table.key, table.numbers].concat().join(", ");
        for row in self.host.session.ask(&format!("SELECT concat_ws(' ', {columns}) FROM {}", table.name))? {
            visit(&row.split(' ').map(str::parse).collect::<Result<Vec<_>, _>>()?);
        }
        Ok(())
    }

    fn cpu(&self) -> Result<Cpu<f64>, CheckError> {
        let store = self.host.cpu()?.map(|servers| servers.iter().map(|(_, secs)| secs).sum());
        Ok(Cpu { client: Some(seriatim_perf::cpu::of_this_process()), sequencer: None, store })
    }

    fn settle(&self, _: &Run) -> Result<(), CheckError> {
        self.host.vacuum_where_due()
    }
}

async fn attempt(client: &Client, statement: &Statement, input: &Input) -> Result<Effect, BoxError> {
    let chosen = |w, d, customer| match customer {
        Customer::Id(c) => vec![w, d, c, 0],
        Customer::LastName(name) => vec![w, d, 0, name],
    };
    let mut arrays = Vec::<Vec<i64>>::new();
    let numbers = match *input {
        Input::NewOrder { w, d, c, ref lines } => {
            let columns: [fn(&Line) -> i64; 3] = [|line| line.supplier, |line| line.item, |line| line.quantity];
            arrays.extend(columns.map(|column| lines.iter().map(column).collect()));
            vec![w, d, c, now()]
        }
        Input::Payment { w, d, home: [home_w, home_d], customer, amount } => {
            [chosen(home_w, home_d, customer), vec![w, d, amount, now()]].concat()
        }
        Input::OrderStatus { w, d, customer } => chosen(w, d, customer),
        Input::Delivery { w, carrier } => vec![w, carrier, now()],
        Input::StockLevel { w, d, threshold } => vec![w, d, threshold],
    };
    let parameters: Vec<&(dyn ToSql + Sync)> =
        numbers.iter().map(|number| number as _).chain(arrays.iter().map(|array| array as _)).collect();
    let query = client.query(statement, &parameters);
    let rows = if let Input::OrderStatus { .. } | Input::StockLevel { .. } = input {
        // The client sends the three without waiting in between. After an error, `COMMIT` rolls back.
        let (begun, rows, ended) =
            join3(client.batch_execute("BEGIN READ ONLY"), query, client.batch_execute("COMMIT")).await;
        begun.and(rows).and_then(|rows| ended.map(|()| rows))
    } else {
        query.await
    };
    match (input, rows.map(|rows| rows.len() as i64).map_err(BoxError::from)) {
        (Input::NewOrder { .. }, Err(error)) if sql_state(&error) == Some(&SqlState::NOT_NULL_VIOLATION) => {
            Ok(Effect::default())
        }
        (_, Err(error)) => Err(error),
        (Input::Delivery { .. }, Ok(delivered)) => Ok(Effect { delivered, ..Effect::default() }),
        (_, Ok(0)) => Err("a row is missing".into()),
        (Input::NewOrder { lines, .. }, _) => Ok(Effect::of_order(lines)),
        (&Input::Payment { amount, .. }, _) => Ok(Effect { paid: amount, ..Effect::default() }),
        _ => Ok(Effect::default()),
    }
}
