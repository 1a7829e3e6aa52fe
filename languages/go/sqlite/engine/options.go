// Package engine is a database/sql driver on ncruces/go-sqlite3, which the substitutes for other drivers configure.
//
// That module's own driver is not used, because it differs from both originals in ways that change results: it stores
// times in another format, turns text into times, enforces foreign keys and rejects scripts with arguments.
package engine

import (
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"
)

// Options is a data source name. Each option is removed when it is used, so that none can be ignored.
type Options struct {
	path  string
	query url.Values
}

var (
	boolean = regexp.MustCompile(`^(?i:0|1|no|yes|false|true|off|on)$`)
	integer = regexp.MustCompile(`^[-+]?[0-9]+$`)
)

// The options that set a pragma, in the order in which they must run.
var pragmaOptions = []struct {
	pragma, alias string
	values        *regexp.Regexp
}{
	{"busy_timeout", "_timeout", integer},
	{"auto_vacuum", "_vacuum", regexp.MustCompile(`^(?i:[0-2]|none|full|incremental)$`)},
	{"case_sensitive_like", "_cslike", boolean},
	{"defer_foreign_keys", "_defer_fk", boolean},
	{"foreign_keys", "_fk", boolean},
	{"ignore_check_constraints", "", boolean},
	{"journal_mode", "_journal", regexp.MustCompile(`^(?i:delete|truncate|persist|memory|wal|off)$`)},
	{"locking_mode", "_locking", regexp.MustCompile(`^(?i:normal|exclusive)$`)},
	{"query_only", "", boolean},
	{"recursive_triggers", "_rt", boolean},
	{"secure_delete", "", regexp.MustCompile(`^(?i:0|1|no|yes|false|true|off|on|fast)$`)},
	{"synchronous", "_sync", regexp.MustCompile(`^(?i:[0-3]|off|normal|full|extra)$`)},
	{"writable_schema", "", boolean},
	{"cache_size", "", integer},
}

// ParseOptions splits a data source name into its path and its options.
func ParseOptions(dsn string) (*Options, error) {
	path, text, _ := strings.Cut(dsn, "?")
	if path == "" {
		return &Options{path: dsn, query: url.Values{}}, nil
	}
	query, err := url.ParseQuery(text)
	if err != nil {
		return nil, fmt.Errorf("invalid SQLite options: %w", err)
	}
	return &Options{path: path, query: query}, nil
}

// Take removes an option and returns its value, which is empty if the option is not set.
func (o *Options) Take(name string) string {
	defer o.query.Del(name)
	return o.query.Get(name)
}

// TakeChoice is like Take for an option with fixed values, which it converts to lowercase.
func (o *Options) TakeChoice(name string, choices ...string) (string, error) {
	value := strings.ToLower(o.Take(name))
	if value != "" && !slices.Contains(choices, value) {
		return "", fmt.Errorf("invalid %s %q: expected one of %s", name, value, strings.Join(choices, ", "))
	}
	return value, nil
}

// takePragmas returns the statements that the options stand for, without the keyword.
func (o *Options) takePragmas() ([]string, error) {
	var pragmas []string
	for _, option := range pragmaOptions {
		for _, name := range []string{"_" + option.pragma, option.alias} {
			value := o.Take(name)
			if value == "" {
				continue
			}
			if !option.values.MatchString(value) {
				return nil, fmt.Errorf("invalid %s %q: expected a value for PRAGMA %s", name, value, option.pragma)
			}
			pragmas = append(pragmas, option.pragma+"="+value)
		}
	}

	// Any pragma may have to wait for a lock, so the timeout comes first.
	var timeouts []string
	for _, pragma := range slices.Sorted(slices.Values(o.query["_pragma"])) {
		if strings.HasPrefix(strings.ToLower(strings.TrimSpace(pragma)), "busy_timeout") {
			timeouts = append(timeouts, pragma)
		} else {
			pragmas = append(pragmas, pragma)
		}
	}
	o.query.Del("_pragma")
	return append(timeouts, pragmas...), nil
}

// filename returns the name for SQLite to open. It fails if an option of the driver remains.
func (o *Options) filename() (string, error) {
	for name := range o.query {
		if strings.HasPrefix(name, "_") {
			return "", fmt.Errorf("unsupported SQLite option %s: remove it from the data source name", name)
		}
	}

	// As in both originals, only a URI passes its other parameters to SQLite.
	path, isURI := strings.CutPrefix(o.path, "file:")
	if !isURI {
		if o.query.Has("vfs") {
			return "", fmt.Errorf("unsupported SQLite option vfs: remove it from the data source name")
		}
		return o.path, nil
	}

	// This build has no shared cache. Connections to a file lock each other out as they do without one.
	isInMemory := path == ":memory:" || o.query.Get("mode") == "memory"
	if isInMemory && o.query.Get("cache") == "shared" {
		return "file:/" + strings.TrimLeft(path, "/") + "?vfs=memdb", nil
	}
	return o.path + "?" + strings.ReplaceAll(o.query.Encode(), "+", "%20"), nil
}
