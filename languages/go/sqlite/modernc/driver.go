//go:build go1.27

// Package sqlite substitutes for modernc.org/sqlite, which has no port to WASI. A program that uses a part of the API
// that is missing here fails to compile.
package sqlite

import (
	"database/sql"
	"database/sql/driver"
	"fmt"
	"strconv"
	"strings"
	"time"

	"coracle.dev/sqlite/engine"
	"github.com/ncruces/go-sqlite3"
)

// Driver opens connections, and applies what was registered with it to each.
type Driver struct {
	registered map[string]func(*engine.Conn) error
	hooks      []ConnectionHookFn
}

type ExecQuerierContext interface {
	driver.ExecerContext
	driver.QueryerContext
}

type ConnectionHookFn func(conn ExecQuerierContext, dsn string) error

// Error is an error that SQLite reported.
type Error struct {
	message string
	code    int
}

func (e *Error) Error() string { return e.message }

// Code returns the extended result code.
func (e *Error) Code() int { return e.code }

const (
	busyCode = 5
	// The format of time.Time.String, without the monotonic clock.
	stringFormat = "2006-01-02 15:04:05.999999999 -0700 MST"
)

var defaultDriver = &Driver{}

func init() { sql.Register("sqlite", defaultDriver) }

func NewConnector(dsn string) (driver.Connector, error) {
	return engine.Connector{Source: defaultDriver, DSN: dsn}, nil
}

func RegisterConnectionHook(hook ConnectionHookFn) { defaultDriver.RegisterConnectionHook(hook) }

func (d *Driver) RegisterConnectionHook(hook ConnectionHookFn) { d.hooks = append(d.hooks, hook) }

func (d *Driver) Open(dsn string) (driver.Conn, error) {
	options, err := engine.ParseOptions(dsn)
	if err != nil {
		return nil, err
	}
	times, err := takeTimeOptions(options)
	if err != nil {
		return nil, err
	}
	conn, err := engine.Open(options, engine.Dialect{
		EncodeTime:    times.encode,
		Decode:        times.decode,
		NewError:      newError,
		BindsByNumber: true,
		// This build's default is lower in WAL mode, where a power loss would undo commits.
		Synchronous:         "full",
		DiscardsInterrupted: true,
		UppercasesTypes:     true,
	})
	if err != nil {
		return nil, err
	}

	if err := d.configure(conn, dsn); err != nil {
		conn.Close()
		return nil, err
	}
	return conn, nil
}

func (d *Driver) configure(conn *engine.Conn, dsn string) error {
	for _, register := range d.registered {
		if err := register(conn); err != nil {
			return conn.Translate(err)
		}
	}
	for _, hook := range d.hooks {
		if err := hook(conn, dsn); err != nil {
			return fmt.Errorf("connection hook: %w", err)
		}
	}
	return nil
}

// Limit sets one of SQLite's limits unless the value is negative, and returns the previous value.
func Limit(conn *sql.Conn, id, value int) (previous int, err error) {
	err = conn.Raw(func(raw any) error {
		opened, isSQLite := raw.(*engine.Conn)
		if !isSQLite {
			return fmt.Errorf("invalid connection %T: expected one of SQLite", raw)
		}
		previous = opened.Raw.Limit(sqlite3.LimitCategory(id), value)
		return nil
	})
	return previous, err
}

func newError(failure engine.Failure) error {
	message := failure.Message
	if !strings.HasPrefix(message, failure.Summary) {
		message = failure.Summary + ": " + message
	}
	message = fmt.Sprintf("%s (%d)", message, failure.Code)
	if failure.Code == busyCode {
		message += " (SQLITE_BUSY)"
	}
	return &Error{message, failure.Code}
}

// timeOptions selects how times are stored and recognized.
type timeOptions struct {
	textFormat, integerFormat    string
	location                     *time.Location
	decodesIntegers, decodesText bool
}

func takeTimeOptions(options *engine.Options) (times timeOptions, err error) {
	if times.textFormat, err = options.TakeChoice("_time_format", "sqlite", "datetime", "string_no_monotonic"); err != nil {
		return times, err
	}
	units := []string{"unix", "unix_milli", "unix_micro", "unix_nano"}
	if times.integerFormat, err = options.TakeChoice("_time_integer_format", units...); err != nil {
		return times, err
	}
	if name := options.Take("_timezone"); name != "" {
		if times.location, err = time.LoadLocation(name); err != nil {
			return times, fmt.Errorf("invalid _timezone: %w", err)
		}
	}
	for name, flag := range map[string]*bool{"_inttotime": &times.decodesIntegers, "_texttotime": &times.decodesText} {
		if value := options.Take(name); value != "" {
			if *flag, err = strconv.ParseBool(value); err != nil {
				return times, fmt.Errorf("invalid %s %q: expected a boolean", name, value)
			}
		}
	}
	return times, nil
}

func (o timeOptions) encode(value time.Time) any {
	switch o.integerFormat {
	case "unix":
		return value.Unix()
	case "unix_milli":
		return value.UnixMilli()
	case "unix_micro":
		return value.UnixMicro()
	case "unix_nano":
		return value.UnixNano()
	}

	value = o.localize(value)
	switch o.textFormat {
	case "sqlite":
		return value.Format(engine.TimeFormats[0])
	case "datetime":
		return value.Format(time.DateTime)
	case "string_no_monotonic":
		return value.Format(stringFormat)
	}
	return value.String()
}

func (o timeOptions) decode(declared string, value any) any {
	switch value := value.(type) {
	case int64:
		if o.decodesIntegers && engine.IsTime(declared) {
			return o.localize(o.fromInteger(value))
		}
	case string:
		if engine.IsTime(declared) || o.decodesText && declared == "" {
			if parsed, isTime := o.parse(value); isTime {
				return o.localize(parsed)
			}
		}
	}
	return value
}

func (o timeOptions) fromInteger(number int64) time.Time {
	switch o.integerFormat {
	case "unix_micro":
		return time.UnixMicro(number).UTC()
	case "unix_nano":
		return time.Unix(0, number).UTC()
	}
	return engine.UnixTime(number)
}

func (o timeOptions) parse(text string) (time.Time, bool) {
	wallClock, _, _ := strings.Cut(text, " m=")
	if parsed, err := time.Parse(stringFormat, wallClock); err == nil {
		return parsed, true
	}
	text, isUTC := strings.CutSuffix(text, "Z")
	if isUTC || o.location == nil {
		return engine.ParseTime(engine.TimeFormats, text, time.UTC)
	}
	return engine.ParseTime(engine.TimeFormats, text, o.location)
}

func (o timeOptions) localize(value time.Time) time.Time {
	if o.location == nil {
		return value
	}
	return value.In(o.location)
}
