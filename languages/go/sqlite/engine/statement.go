// Statements, and scripts of several statements.

package engine

import (
	"context"
	"database/sql/driver"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ncruces/go-sqlite3"
)

// Stmt is a script whose first statement is prepared. The others may depend on its effects.
type Stmt struct {
	conn *Conn
	// Nil if the script is empty.
	first *sqlite3.Stmt
	rest  string
}

// Result describes the last statement of a script.
type Result struct{ id, changes int64 }

func (r Result) LastInsertId() (int64, error) { return r.id, nil }
func (r Result) RowsAffected() (int64, error) { return r.changes, nil }

func (c *Conn) Prepare(script string) (driver.Stmt, error) {
	return c.PrepareContext(context.Background(), script)
}

func (c *Conn) PrepareContext(ctx context.Context, script string) (driver.Stmt, error) {
	defer c.watch(ctx)()
	statement, err := c.prepare(script)
	if err != nil {
		return nil, err
	}
	if c.dialect.PreparesOneStatement {
		statement.rest = ""
	}
	return statement, nil
}

func (c *Conn) Exec(script string, args []driver.Value) (driver.Result, error) {
	return c.ExecContext(context.Background(), script, numbered(args))
}

func (c *Conn) ExecContext(ctx context.Context, script string, args []driver.NamedValue) (driver.Result, error) {
	defer c.watch(ctx)()
	statement, err := c.prepare(script)
	if err != nil {
		return nil, err
	}
	defer statement.Close()
	return statement.ExecContext(ctx, args)
}

func (c *Conn) Query(script string, args []driver.Value) (driver.Rows, error) {
	return c.QueryContext(context.Background(), script, numbered(args))
}

func (c *Conn) QueryContext(ctx context.Context, script string, args []driver.NamedValue) (driver.Rows, error) {
	defer c.watch(ctx)()
	statement, err := c.prepare(script)
	if err != nil {
		return nil, err
	}
	rows, err := statement.start(ctx, args, true)
	if err != nil {
		return nil, err
	}
	return rows.ready()
}

func (c *Conn) prepare(script string) (*Stmt, error) {
	first, rest, err := c.Raw.Prepare(skipBlanks(script))
	if err != nil {
		return nil, c.Translate(err)
	}
	return &Stmt{conn: c, first: first, rest: skipBlanks(rest)}, nil
}

// Close ignores the result of finalizing, which repeats the error of the last step.
func (s *Stmt) Close() error {
	s.first.Close()
	return nil
}

func (s *Stmt) NumInput() int {
	if s.first == nil || s.rest != "" || s.conn.dialect.BindsByNumber {
		return -1
	}
	return s.first.BindCount()
}

func (s *Stmt) Exec(args []driver.Value) (driver.Result, error) {
	return s.ExecContext(context.Background(), numbered(args))
}

func (s *Stmt) ExecContext(ctx context.Context, args []driver.NamedValue) (driver.Result, error) {
	defer s.conn.watch(ctx)()
	rows, err := s.start(ctx, args, false)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	if err := rows.finish(); err != nil {
		return nil, err
	}
	return Result{s.conn.Raw.LastInsertRowID(), s.conn.Raw.Changes()}, nil
}

func (s *Stmt) Query(args []driver.Value) (driver.Rows, error) {
	return s.QueryContext(context.Background(), numbered(args))
}

func (s *Stmt) QueryContext(ctx context.Context, args []driver.NamedValue) (driver.Rows, error) {
	defer s.conn.watch(ctx)()
	rows, err := s.start(ctx, args, false)
	if err != nil {
		return nil, err
	}
	return rows.ready()
}

// start runs all statements but the last, and returns the rows of that one. If isOwned is set, it takes care of closing s.
func (s *Stmt) start(ctx context.Context, args []driver.NamedValue, isOwned bool) (*Rows, error) {
	consumed := 0
	for {
		rows := &Rows{ctx: ctx, conn: s.conn, statement: s.first, isOwned: isOwned}
		if s.first == nil {
			return rows, nil
		}
		if err := s.bind(args, consumed); err != nil {
			rows.Close()
			return nil, err
		}
		if s.rest == "" {
			return rows, nil
		}
		if !s.conn.dialect.BindsByNumber {
			consumed += s.first.BindCount()
		}

		err := rows.finish()
		rows.Close()
		if err != nil {
			return nil, err
		}
		if s, err = s.conn.prepare(s.rest); err != nil {
			return nil, err
		}
		isOwned = true
	}
}

func (s *Stmt) bind(args []driver.NamedValue, consumed int) error {
	count := s.first.BindCount()
	hasNames := slices.ContainsFunc(args, func(arg driver.NamedValue) bool { return arg.Name != "" })
	for index := 1; index <= count; index++ {
		position := consumed + index - 1
		if hasNames || s.conn.dialect.BindsByNumber {
			position = s.findArgument(args, s.first.BindName(index), position)
		}
		if position < 0 || position >= len(args) {
			return fmt.Errorf("not enough args to execute query: missing parameter %d of %d", index, count)
		}
		if err := s.bindValue(index, args[position].Value); err != nil {
			return s.conn.Translate(err)
		}
	}
	return nil
}

// findArgument returns the position of the argument for a parameter such as ":id", or -1.
func (s *Stmt) findArgument(args []driver.NamedValue, parameter string, position int) int {
	if parameter != "" {
		name := parameter[1:]
		if named := slices.IndexFunc(args, func(arg driver.NamedValue) bool { return arg.Name == name }); named >= 0 {
			return named
		}
		if number, err := strconv.Atoi(name); err == nil && s.conn.dialect.BindsByNumber {
			return number - 1
		}
	}
	if position < len(args) && args[position].Name != "" {
		return -1
	}
	return position
}

func (s *Stmt) bindValue(index int, value any) error {
	switch value := value.(type) {
	case nil:
		return s.first.BindNull(index)
	case bool:
		return s.first.BindBool(index, value)
	case int64:
		return s.first.BindInt64(index, value)
	case float64:
		return s.first.BindFloat(index, value)
	case string:
		return s.first.BindText(index, value)
	case []byte:
		if value == nil {
			return s.first.BindNull(index)
		}
		return s.first.BindBlob(index, value)
	case time.Time:
		return s.bindValue(index, s.conn.dialect.EncodeTime(value))
	}
	converted, err := driver.DefaultParameterConverter.ConvertValue(value)
	if err != nil {
		return err
	}
	return s.bindValue(index, converted)
}

func numbered(args []driver.Value) []driver.NamedValue {
	named := make([]driver.NamedValue, len(args))
	for index, value := range args {
		named[index] = driver.NamedValue{Ordinal: index + 1, Value: value}
	}
	return named
}

// skipBlanks removes leading white space, comments and empty statements.
func skipBlanks(script string) string {
	for {
		script = strings.TrimLeft(script, "; \t\r\n\f")
		switch {
		case strings.HasPrefix(script, "--"):
			_, script, _ = strings.Cut(script, "\n")
		case strings.HasPrefix(script, "/*"):
			_, script, _ = strings.Cut(script[2:], "*/")
		default:
			return script
		}
	}
}
