// Connections and transactions.

package engine

import (
	"context"
	"database/sql/driver"
	"errors"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/ncruces/go-sqlite3"
	"github.com/ncruces/go-sqlite3/ext/fts5"
	"github.com/ncruces/go-sqlite3/ext/rtree"
	_ "github.com/ncruces/go-sqlite3/vfs/memdb"
)

// Dialect is how one of the original drivers behaves.
type Dialect struct {
	// Pragmas run before those of the options.
	Pragmas []string
	// Synchronous is the default of that pragma, if it is not SQLite's.
	Synchronous string
	// EncodeTime returns the text or integer to store.
	EncodeTime func(time.Time) any
	// Decode converts the value of a column with a declared type, which is in uppercase.
	Decode func(declared string, value any) any
	// NewError returns the original's error type.
	NewError func(Failure) error
	// BindsByNumber gives each statement of a script all arguments, and binds $2 to the second. Otherwise, parameters
	// consume arguments in order.
	BindsByNumber bool
	// PreparesOneStatement makes Prepare ignore the rest of a script.
	PreparesOneStatement bool
	// DiscardsInterrupted closes a connection that returns to the pool with an interrupted transaction.
	DiscardsInterrupted bool
	// UppercasesTypes applies to the declared types that rows report.
	UppercasesTypes bool
}

// Failure is an error that SQLite reported.
type Failure struct {
	// Code is an extended result code.
	Code int
	// Summary describes the code. Message is the text of sqlite3_errmsg.
	Summary, Message string
	Errno            syscall.Errno
}

// Conn is a connection. It is not safe for concurrent use, which database/sql does not require.
type Conn struct {
	Raw     *sqlite3.Conn
	dialect Dialect
	begin   string
	// Whether the program may be unaware of an open transaction.
	isSuspect bool
}

// Connector opens one data source.
type Connector struct {
	Source driver.Driver
	DSN    string
}

func (c Connector) Connect(context.Context) (driver.Conn, error) { return c.Source.Open(c.DSN) }
func (c Connector) Driver() driver.Driver                        { return c.Source }

// Open connects with the options that remain after the caller has taken its own.
func Open(options *Options, dialect Dialect) (*Conn, error) {
	lock, err := options.TakeChoice("_txlock", "deferred", "immediate", "exclusive")
	if err != nil {
		return nil, err
	}
	pragmas, err := options.takePragmas()
	if err != nil {
		return nil, err
	}
	filename, err := options.filename()
	if err != nil {
		return nil, err
	}

	// This pragma reads the schema, so it must follow the options that set the timeout.
	setsSynchronous := func(pragma string) bool { return strings.Contains(strings.ToLower(pragma), "synchronous") }
	if dialect.Synchronous != "" && !slices.ContainsFunc(pragmas, setsSynchronous) {
		pragmas = append(pragmas, "synchronous="+dialect.Synchronous)
	}

	c := &Conn{dialect: dialect, begin: "BEGIN " + lock}
	if c.Raw, err = sqlite3.Open(filename); err != nil {
		return nil, c.Translate(err)
	}
	if err := c.configure(append(dialect.Pragmas, pragmas...)); err != nil {
		c.Raw.Close()
		return nil, c.Translate(err)
	}
	return c, nil
}

// configure restores SQLite's defaults where ncruces/go-sqlite3 is stricter, and then runs the pragmas.
func (c *Conn) configure(pragmas []string) error {
	for setting, isEnabled := range map[sqlite3.DBConfig]bool{
		sqlite3.DBCONFIG_DQS_DDL:        true,
		sqlite3.DBCONFIG_DQS_DML:        true,
		sqlite3.DBCONFIG_TRUSTED_SCHEMA: true,
		sqlite3.DBCONFIG_ENABLE_FKEY:    false,
	} {
		if _, err := c.Raw.Config(setting, isEnabled); err != nil {
			return err
		}
	}

	for _, pragma := range pragmas {
		if err := c.Raw.Exec("PRAGMA " + pragma); err != nil {
			return err
		}
	}

	// This can wait for a lock, so it must follow the pragma that sets the timeout.
	if err := fts5.Register(c.Raw); err != nil {
		return err
	}
	return rtree.Register(c.Raw)
}

// Translate converts an error of SQLite to the original driver's type. Other errors are returned unchanged.
func (c *Conn) Translate(err error) error {
	code, isSQLite := errors.AsType[sqlite3.ExtendedErrorCode](err)
	if !isSQLite {
		return err
	}
	if canceled := c.interruption(code); canceled != nil {
		// Closing a connection would delete a database in its memory.
		if c.dialect.DiscardsInterrupted && c.Raw.Filename("main").String() != "" {
			c.isSuspect = true
		}
		return canceled
	}

	failure := Failure{Code: int(code), Summary: Describe(int(code))}
	failure.Errno, _ = errors.AsType[syscall.Errno](err)
	failure.Message = strings.TrimPrefix(err.Error(), "sqlite3: ")
	// SQLite's own messages for these codes do not start with the summary.
	if code.Code() != sqlite3.LOCKED && code.Code() != sqlite3.CANTOPEN && code.Code() != sqlite3.IOERR {
		failure.Message = strings.TrimPrefix(failure.Message, failure.Summary+": ")
	}
	return c.dialect.NewError(failure)
}

func (c *Conn) interruption(code sqlite3.ExtendedErrorCode) error {
	if c.Raw == nil || (code.Code() != sqlite3.INTERRUPT && code.Code() != sqlite3.BUSY) {
		return nil
	}
	return c.Raw.GetInterrupt().Err()
}

// Describe returns the text of sqlite3_errstr.
func Describe(code int) string {
	return strings.TrimPrefix(sqlite3.ExtendedErrorCode(code).Error(), "sqlite3: ")
}

// watch lets ctx interrupt SQLite until the returned function is called.
func (c *Conn) watch(ctx context.Context) func() {
	previous := c.Raw.SetInterrupt(ctx)
	return func() { c.Raw.SetInterrupt(previous) }
}

func (c *Conn) Close() error {
	// SQLite cannot close a connection that has statements.
	for _, statement := range slices.Collect(c.Raw.Stmts()) {
		statement.Close()
	}
	return c.Translate(c.Raw.Close())
}

func (c *Conn) Ping(ctx context.Context) error { return ctx.Err() }

// IsValid is called when the connection returns to its pool. Writes in an abandoned transaction would never be committed.
func (c *Conn) IsValid() bool {
	c.isSuspect = c.isSuspect && !c.Raw.GetAutocommit()
	return !c.isSuspect
}

// ResetSession has nothing to do. Without it and IsValid, database/sql would close the connection of a canceled
// transaction, and lose its pragmas and its databases in memory.
func (c *Conn) ResetSession(context.Context) error { return nil }

func (c *Conn) Begin() (driver.Tx, error) {
	return c.BeginTx(context.Background(), driver.TxOptions{})
}

// BeginTx accepts every isolation level, because SQLite's transactions are serializable.
func (c *Conn) BeginTx(ctx context.Context, options driver.TxOptions) (driver.Tx, error) {
	begin := c.begin
	if options.ReadOnly {
		begin = "BEGIN"
	}
	defer c.watch(ctx)()
	if err := c.Raw.Exec(begin); err != nil {
		return nil, c.Translate(err)
	}
	return Tx{c}, nil
}

// Tx is a transaction.
type Tx struct{ conn *Conn }

func (t Tx) Commit() error {
	err := t.conn.Translate(t.conn.Raw.Exec("COMMIT"))
	// database/sql returns the connection to its pool even if the commit fails.
	if err != nil && !t.conn.Raw.GetAutocommit() {
		t.Rollback()
	}
	return err
}

func (t Tx) Rollback() error {
	err := t.conn.Raw.Exec("ROLLBACK")
	t.conn.isSuspect = err != nil
	return t.conn.Translate(err)
}
