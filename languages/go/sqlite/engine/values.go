// Conversions of times, and of the arguments and results of SQL functions.

package engine

import (
	"database/sql/driver"
	"time"

	"github.com/ncruces/go-sqlite3"
)

// TimeFormats are the formats that SQLite's date functions understand.
var TimeFormats = []string{
	"2006-01-02 15:04:05.999999999-07:00",
	"2006-01-02T15:04:05.999999999-07:00",
	"2006-01-02 15:04:05.999999999",
	"2006-01-02T15:04:05.999999999",
	"2006-01-02 15:04:05",
	"2006-01-02T15:04:05",
	"2006-01-02 15:04",
	"2006-01-02T15:04",
	"2006-01-02",
}

// IsTime reports whether columns with a declared type hold times.
func IsTime(declared string) bool {
	return declared == "DATE" || declared == "DATETIME" || declared == "TIMESTAMP"
}

// ParseTime tries each format. The location applies to text without an offset.
func ParseTime(formats []string, text string, location *time.Location) (time.Time, bool) {
	for _, format := range formats {
		if parsed, err := time.ParseInLocation(format, text, location); err == nil {
			return parsed, true
		}
	}
	return time.Time{}, false
}

// UnixTime interprets a number as seconds, or as milliseconds if it has 13 digits.
func UnixTime(number int64) time.Time {
	if number > 1e12 || number < -1e12 {
		return time.UnixMilli(number).UTC()
	}
	return time.Unix(number, 0).UTC()
}

// Arguments copies the arguments of a function.
func Arguments(args []sqlite3.Value) []driver.Value {
	values := make([]driver.Value, len(args))
	for index, arg := range args {
		switch arg.Type() {
		case sqlite3.INTEGER:
			values[index] = arg.Int64()
		case sqlite3.FLOAT:
			values[index] = arg.Float()
		case sqlite3.TEXT:
			values[index] = arg.Text()
		case sqlite3.BLOB:
			values[index] = arg.Blob([]byte{})
		}
	}
	return values
}

// SetResult returns a value or an error from a function.
func SetResult(ctx sqlite3.Context, value any, err error) {
	if err == nil {
		value, err = driver.DefaultParameterConverter.ConvertValue(value)
	}
	if err != nil {
		ctx.ResultError(err)
		return
	}

	switch value := value.(type) {
	case bool:
		ctx.ResultBool(value)
	case int64:
		ctx.ResultInt64(value)
	case float64:
		ctx.ResultFloat(value)
	case string:
		ctx.ResultText(value)
	case time.Time:
		ctx.ResultInt64(value.Unix())
	case []byte:
		if value != nil {
			ctx.ResultBlob(value)
		}
	}
}

// FunctionFlags returns the flags to create a function with.
func FunctionFlags(isDeterministic bool) sqlite3.FunctionFlag {
	if isDeterministic {
		return sqlite3.DETERMINISTIC
	}
	return 0
}

// CreateCollation registers a function that compares strings.
func (c *Conn) CreateCollation(name string, compare func(left, right string) int) error {
	return c.Translate(c.Raw.CreateCollation(name, func(left, right []byte) int {
		return compare(string(left), string(right))
	}))
}
