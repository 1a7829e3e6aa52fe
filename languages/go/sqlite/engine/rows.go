// The results of queries.

package engine

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"io"
	"reflect"
	"strings"

	"github.com/ncruces/go-sqlite3"
)

// Rows is a statement that is being run.
type Rows struct {
	ctx  context.Context
	conn *Conn
	// Nil if the script was empty or the rows are closed.
	statement *sqlite3.Stmt
	// Whether closing the rows closes the statement.
	isOwned bool
	// Whether the current row has yet to be returned.
	isPending bool
	// Another step would run the statement again.
	isDone   bool
	declared []string
}

// ready runs a query up to its first row, so that it takes effect even if no row is requested.
func (r *Rows) ready() (driver.Rows, error) {
	if err := r.step(); err != nil && err != io.EOF {
		r.Close()
		return nil, err
	}
	r.isPending = !r.isDone
	return r, nil
}

func (r *Rows) step() error {
	if r.statement == nil || r.isDone {
		r.isDone = true
		return io.EOF
	}
	if r.statement.Step() {
		return nil
	}
	r.isDone = true
	if err := r.statement.Err(); err != nil {
		return r.conn.Translate(err)
	}
	return io.EOF
}

// finish runs the statement to its end.
func (r *Rows) finish() error {
	for {
		if err := r.step(); err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
	}
}

func (r *Rows) Next(values []driver.Value) error {
	defer r.conn.watch(r.ctx)()
	if !r.isPending {
		if err := r.step(); err != nil {
			return err
		}
	}
	r.isPending = false

	row := make([]any, len(values))
	if err := r.statement.Columns(row...); err != nil {
		return r.conn.Translate(err)
	}
	for index, value := range row {
		// An empty blob must not become NULL.
		if blob, isBlob := value.([]byte); isBlob && blob == nil {
			value = []byte{}
		}
		values[index] = r.conn.dialect.Decode(r.declaredType(index), value)
	}
	return nil
}

// Close can fail, because it commits a statement with a RETURNING clause whose rows were not all read.
func (r *Rows) Close() error {
	statement := r.statement
	if statement == nil {
		return nil
	}
	r.statement = nil
	r.isPending = false

	err := statement.Reset()
	if r.isOwned {
		statement.Close()
	} else {
		statement.ClearBindings()
	}
	if r.isDone {
		return nil
	}
	return r.conn.Translate(err)
}

func (r *Rows) Columns() []string {
	if r.statement == nil {
		return nil
	}
	names := make([]string, r.statement.ColumnCount())
	for index := range names {
		names[index] = r.statement.ColumnName(index)
	}
	return names
}

func (r *Rows) ColumnTypeDatabaseTypeName(index int) string {
	if r.conn.dialect.UppercasesTypes {
		return r.declaredType(index)
	}
	return r.statement.ColumnDeclType(index)
}

func (r *Rows) ColumnTypeNullable(int) (nullable, ok bool) { return true, true }

// ColumnTypeScanType follows SQLite's rules for type affinity.
func (r *Rows) ColumnTypeScanType(index int) reflect.Type {
	declared := r.declaredType(index)
	has := func(part string) bool { return strings.Contains(declared, part) }
	switch {
	case has("INT"):
		return reflect.TypeFor[sql.NullInt64]()
	case has("CHAR"), has("CLOB"), has("TEXT"):
		return reflect.TypeFor[sql.NullString]()
	case has("BLOB"):
		return reflect.TypeFor[sql.RawBytes]()
	case has("REAL"), has("FLOA"), has("DOUB"), has("NUMERIC"), has("DECIMAL"):
		return reflect.TypeFor[sql.NullFloat64]()
	case declared == "BOOLEAN":
		return reflect.TypeFor[sql.NullBool]()
	case IsTime(declared):
		return reflect.TypeFor[sql.NullTime]()
	}
	return reflect.TypeFor[*any]()
}

func (r *Rows) declaredType(index int) string {
	for next := len(r.declared); next <= index; next++ {
		r.declared = append(r.declared, strings.ToUpper(r.statement.ColumnDeclType(next)))
	}
	return r.declared[index]
}
