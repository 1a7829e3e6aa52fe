//go:build go1.27

// SQL functions and hooks that are written in Go.

package sqlite3

import (
	"fmt"
	"reflect"

	"coracle.dev/sqlite/engine"
	"github.com/ncruces/go-sqlite3"
)

var errorType = reflect.TypeFor[error]()

// RegisterFunc registers a function that returns a value, and optionally an error.
func (c *SQLiteConn) RegisterFunc(name string, impl any, isPure bool) error {
	function := reflect.ValueOf(impl)
	if !returnsValue(function) {
		return fmt.Errorf("invalid SQL function %s: expected a function that returns a value and an optional error", name)
	}
	scalar := func(ctx sqlite3.Context, args ...sqlite3.Value) {
		value, err := call(function, args)
		engine.SetResult(ctx, value, err)
	}
	return c.Translate(c.Raw.CreateFunction(name, arity(function.Type(), 0), engine.FunctionFlags(isPure), scalar))
}

// RegisterAggregator registers a constructor whose result has the methods Step and Done.
func (c *SQLiteConn) RegisterAggregator(name string, impl any, isPure bool) error {
	invalid := fmt.Errorf("invalid SQL aggregate %s: expected a constructor of a type with Step and Done", name)
	constructor := reflect.ValueOf(impl)
	if !returnsValue(constructor) || constructor.Type().NumIn() > 0 {
		return invalid
	}
	state := constructor.Type().Out(0)
	step, hasStep := state.MethodByName("Step")
	if _, hasDone := state.MethodByName("Done"); !hasStep || !hasDone {
		return invalid
	}
	receivers := 1
	if state.Kind() == reflect.Interface {
		receivers = 0
	}

	create := func() sqlite3.AggregateFunction {
		state, err := call(constructor, nil)
		return &aggregate{reflect.ValueOf(state), err}
	}
	flags := engine.FunctionFlags(isPure)
	return c.Translate(c.Raw.CreateWindowFunction(name, arity(step.Type, receivers), flags, create))
}

type aggregate struct {
	state reflect.Value
	err   error
}

func (a *aggregate) Step(ctx sqlite3.Context, args ...sqlite3.Value) {
	if a.err == nil {
		_, a.err = call(a.state.MethodByName("Step"), args)
	}
	if a.err != nil {
		ctx.ResultError(a.err)
	}
}

func (a *aggregate) Value(ctx sqlite3.Context) {
	var value any
	if a.err == nil {
		value, a.err = call(a.state.MethodByName("Done"), nil)
	}
	engine.SetResult(ctx, value, a.err)
}

func returnsValue(function reflect.Value) bool {
	if function.Kind() != reflect.Func {
		return false
	}
	results := function.Type().NumOut()
	return results == 1 || results == 2 && function.Type().Out(1).Implements(errorType)
}

func arity(function reflect.Type, receivers int) int {
	if function.IsVariadic() {
		return -1
	}
	return function.NumIn() - receivers
}

// call converts the arguments, and separates the function's error from its value.
func call(function reflect.Value, args []sqlite3.Value) (value any, err error) {
	signature := function.Type()
	last := signature.NumIn() - 1
	if signature.IsVariadic() && len(args) < last {
		return nil, fmt.Errorf("function requires at least %d arguments", last)
	}

	inputs := make([]reflect.Value, len(args))
	for index, arg := range engine.Arguments(args) {
		parameter := signature.In(min(index, last))
		if signature.IsVariadic() && index >= last {
			parameter = parameter.Elem()
		}
		if inputs[index], err = convert(arg, parameter); err != nil {
			return nil, err
		}
	}

	for _, output := range function.Call(inputs) {
		if output.Type().Implements(errorType) {
			err, _ = output.Interface().(error)
		} else {
			value = output.Interface()
		}
	}
	return value, err
}

func convert(arg any, parameter reflect.Type) (reflect.Value, error) {
	target := reflect.New(parameter).Elem()
	if parameter.Kind() == reflect.Interface && parameter.NumMethod() == 0 {
		// The original passes NULL as a nil slice.
		if arg == nil {
			arg = []byte(nil)
		}
		target.Set(reflect.ValueOf(arg))
		return target, nil
	}

	var isCompatible bool
	switch arg := arg.(type) {
	case int64:
		if parameter.Kind() == reflect.Bool {
			target.SetBool(arg != 0)
			return target, nil
		}
		isCompatible = target.CanInt() || target.CanUint()
	case float64:
		isCompatible = target.CanFloat()
	case string, []byte:
		isCompatible = parameter.Kind() == reflect.String || parameter == reflect.TypeFor[[]byte]()
	}
	if !isCompatible {
		return target, fmt.Errorf("invalid argument of type %T: expected %s", arg, parameter)
	}
	return reflect.ValueOf(arg).Convert(parameter), nil
}

func (c *SQLiteConn) RegisterCollation(name string, compare func(string, string) int) error {
	return c.CreateCollation(name, compare)
}

// RegisterCommitHook sets a function that turns a commit into a rollback by returning a nonzero value.
func (c *SQLiteConn) RegisterCommitHook(hook func() int) {
	if hook == nil {
		c.Raw.CommitHook(nil)
		return
	}
	c.Raw.CommitHook(func() bool { return hook() == 0 })
}

func (c *SQLiteConn) RegisterRollbackHook(hook func()) { c.Raw.RollbackHook(hook) }

func (c *SQLiteConn) RegisterUpdateHook(hook func(operation int, schema, table string, rowid int64)) {
	if hook == nil {
		c.Raw.UpdateHook(nil)
		return
	}
	c.Raw.UpdateHook(func(operation sqlite3.AuthorizerActionCode, schema, table string, rowid int64) {
		hook(int(operation), schema, table, rowid)
	})
}

func (c *SQLiteConn) RegisterAuthorizer(authorize func(action int, first, second, schema string) int) {
	if authorize == nil {
		c.Raw.SetAuthorizer(nil)
		return
	}
	c.Raw.SetAuthorizer(func(action sqlite3.AuthorizerActionCode, first, second, schema, _ string) sqlite3.AuthorizerReturnCode {
		return sqlite3.AuthorizerReturnCode(authorize(int(action), first, second, schema))
	})
}
