//! Accounts in a redb database, as a state machine with a disk of its own.
//!
//! The commands between two calls of `commit` are one transaction of the database, which also has
//! their position. A crash can forget the last transactions, but never half of one.

use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use kv_repl::machine::MachineFactory;
use kv_repl::types::Index;
use kv_repl::{BoxError, StateMachine};
use redb::backends::InMemoryBackend;
use redb::{
    Database, Durability, ReadTransaction, ReadableDatabase, ReadableTable, TableDefinition, TableError,
    WriteTransaction,
};

const ACCOUNTS: TableDefinition<&str, i64> = TableDefinition::new("accounts");
const POSITION: TableDefinition<(), &[u8]> = TableDefinition::new("position");
const FILE: &str = "accounts.redb";

/// After so many transactions, one waits for the disk. The log has all of them, so a crash loses
/// none.
const SYNC_EVERY: u64 = 8;

/// The state machine. A command is `alice 5`, which adds 5 to the account of Alice and returns the
/// balance.
pub(crate) struct Accounts {
    /// The commands since the last commit. Before `database`, so that it is dropped first.
    transaction: Option<WriteTransaction>,
    database: Database,
    commits: u64,
    /// `None` in memory, where each command is a transaction.
    bank: Option<Bank>,
}

/// What the program gives its accounts.
#[derive(Clone, Default)]
pub(crate) struct Bank {
    /// The highest balance.
    pub(crate) balance_max: i64,
    /// The commands that this process has executed.
    pub(crate) executed: Arc<AtomicU64>,
}

impl Accounts {
    fn new(database: Database, bank: Option<Bank>) -> Accounts {
        Accounts { transaction: None, database, commits: 0, bank }
    }

    fn in_memory() -> Result<Accounts, redb::Error> {
        Ok(Accounts::new(Database::builder().create_with_backend(InMemoryBackend::new())?, None))
    }

    pub(crate) fn balance(&self, name: &str) -> Result<i64, redb::Error> {
        let reading = self.database.begin_read()?;
        match reading.open_table(ACCOUNTS) {
            Ok(accounts) => Ok(accounts.get(name)?.map_or(0, |balance| balance.value())),
            Err(TableError::TableDoesNotExist(_)) => Ok(0),
            Err(error) => Err(error.into()),
        }
    }

    fn transaction(&mut self) -> Result<&mut WriteTransaction, redb::Error> {
        if self.transaction.is_none() {
            self.transaction = Some(self.database.begin_write()?);
        }
        Ok(self.transaction.as_mut().expect("just begun"))
    }

    fn add(&mut self, name: &str, amount: i64) -> Result<Option<i64>, redb::Error> {
        let balance_max = self.bank.as_ref().map_or(i64::MAX, |bank| bank.balance_max);
        let mut accounts = self.transaction()?.open_table(ACCOUNTS)?;
        let before = accounts.get(name)?.map_or(0, |balance| balance.value());
        let Some(balance) = before.checked_add(amount).filter(|balance| *balance <= balance_max) else {
            return Ok(None);
        };
        accounts.insert(name, balance)?;
        Ok(Some(balance))
    }

    fn commit(&mut self, position: &[u8]) -> Result<(), redb::Error> {
        self.commits += 1;
        let is_synced = self.commits.is_multiple_of(SYNC_EVERY);
        let transaction = self.transaction()?;
        transaction.open_table(POSITION)?.insert((), position)?;
        transaction.set_durability(if is_synced { Durability::Immediate } else { Durability::None })?;
        Ok(self.transaction.take().expect("begun above").commit()?)
    }

    fn take(mut self, input: &mut dyn Read) -> Result<Accounts, BoxError> {
        let mut text = String::new();
        input.read_to_string(&mut text)?;
        for line in text.lines() {
            let (name, balance) = line.rsplit_once(' ').ok_or("not an account")?;
            self.transaction()?.open_table(ACCOUNTS)?.insert(name, balance.parse::<i64>()?)?;
        }
        Ok(self)
    }
}

impl StateMachine for Accounts {
    type Command = String;
    /// The balance; `None` if the command is malformed, or the balance would be too high.
    type Outcome = Option<i64>;
    type View = Arc<ReadTransaction>;

    fn create(_secret: [u8; 32]) -> Accounts {
        Accounts::in_memory().expect("memory does not fail")
    }

    /// An error of the disk stops the node. After a restart, it goes on from the last commit.
    fn apply(&mut self, _index: Index, _stamp_ms: u64, command: &Bytes) -> Option<i64> {
        let (name, amount) = std::str::from_utf8(command).ok()?.rsplit_once(' ')?;
        if name.contains('\n') {
            return None; // the saved state has a line for each account
        }
        let balance = self.add(name, amount.parse().ok()?).expect("the database takes it");
        match &self.bank {
            Some(bank) => drop(bank.executed.fetch_add(1, Ordering::Relaxed)),
            None => self.commit(b"").expect("memory does not fail"),
        }
        balance
    }

    fn view(&self) -> Arc<ReadTransaction> {
        Arc::new(self.database.begin_read().expect("the database can be read"))
    }

    fn save(view: &Arc<ReadTransaction>, out: &mut dyn Write) -> io::Result<()> {
        let accounts = match view.open_table(ACCOUNTS) {
            Err(TableError::TableDoesNotExist(_)) => return Ok(()),
            accounts => accounts.map_err(io::Error::other)?,
        };
        for account in accounts.iter().map_err(io::Error::other)? {
            let (name, balance) = account.map_err(io::Error::other)?;
            writeln!(out, "{} {}", name.value(), balance.value())?;
        }
        Ok(())
    }

    fn load(input: &mut dyn Read) -> Result<Accounts, BoxError> {
        let mut accounts = Accounts::in_memory()?.take(input)?;
        accounts.commit(b"")?;
        Ok(accounts)
    }
}

impl MachineFactory<Accounts> for Bank {
    fn create(&self, home: &Path, _secret: [u8; 32]) -> Result<Accounts, BoxError> {
        Ok(Accounts::new(Database::create(home.join(FILE))?, Some(self.clone())))
    }

    fn load(&self, home: &Path, input: &mut dyn Read) -> Result<Accounts, BoxError> {
        self.create(home, [0; 32])?.take(input)
    }

    fn commit(&self, accounts: &mut Accounts, position: &Bytes) -> Result<(), BoxError> {
        Ok(accounts.commit(position)?)
    }

    fn reopen(&self, home: &Path) -> Result<Option<(Accounts, Bytes)>, BoxError> {
        if !home.join(FILE).exists() {
            return Ok(None);
        }
        let database = Database::open(home.join(FILE))?;
        let position = match database.begin_read()?.open_table(POSITION) {
            Err(TableError::TableDoesNotExist(_)) => None,
            table => table?.get(())?.map(|position| Bytes::copy_from_slice(position.value())),
        };
        Ok(position.map(|position| (Accounts::new(database, Some(self.clone())), position)))
    }
}
