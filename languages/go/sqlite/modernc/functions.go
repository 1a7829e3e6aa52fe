//go:build go1.27

// SQL functions and collations that are written in Go. They apply to connections that are opened later.

package sqlite

import (
	"database/sql/driver"
	"fmt"

	"coracle.dev/sqlite/engine"
	"github.com/ncruces/go-sqlite3"
)

type FunctionContext struct{}

type scalarFunction = func(ctx *FunctionContext, args []driver.Value) (driver.Value, error)

// FunctionImpl describes a scalar or an aggregate function.
type FunctionImpl struct {
	NArgs         int32
	Deterministic bool
	Scalar        scalarFunction
	MakeAggregate func(ctx FunctionContext) (AggregateFunction, error)
	// VolatileArgs permits passing arguments without copying them. They are always copied here.
	VolatileArgs bool
}

type AggregateFunction interface {
	Step(ctx *FunctionContext, rowArgs []driver.Value) error
	WindowInverse(ctx *FunctionContext, rowArgs []driver.Value) error
	WindowValue(ctx *FunctionContext) (driver.Value, error)
	Final(ctx *FunctionContext)
}

func RegisterFunction(name string, impl *FunctionImpl) error {
	if (impl.Scalar == nil) == (impl.MakeAggregate == nil) {
		return fmt.Errorf("invalid SQL function %s: expected either Scalar or MakeAggregate", name)
	}
	flags := engine.FunctionFlags(impl.Deterministic)
	return register("function", name, func(conn *engine.Conn) error {
		if impl.Scalar == nil {
			return conn.Raw.CreateWindowFunction(name, int(impl.NArgs), flags, func() sqlite3.AggregateFunction {
				state, err := impl.MakeAggregate(FunctionContext{})
				return &aggregate{state, err}
			})
		}
		return conn.Raw.CreateFunction(name, int(impl.NArgs), flags, func(ctx sqlite3.Context, args ...sqlite3.Value) {
			value, err := impl.Scalar(&FunctionContext{}, engine.Arguments(args))
			engine.SetResult(ctx, value, err)
		})
	})
}

func RegisterScalarFunction(name string, count int32, function scalarFunction) error {
	return RegisterFunction(name, &FunctionImpl{NArgs: count, Scalar: function})
}

func RegisterDeterministicScalarFunction(name string, count int32, function scalarFunction) error {
	return RegisterFunction(name, &FunctionImpl{NArgs: count, Scalar: function, Deterministic: true})
}

func RegisterCollationUtf8(name string, compare func(left, right string) int) error {
	return register("collation", name, func(conn *engine.Conn) error { return conn.CreateCollation(name, compare) })
}

func MustRegisterFunction(name string, impl *FunctionImpl) { must(RegisterFunction(name, impl)) }

func MustRegisterScalarFunction(name string, count int32, function scalarFunction) {
	must(RegisterScalarFunction(name, count, function))
}

func MustRegisterDeterministicScalarFunction(name string, count int32, function scalarFunction) {
	must(RegisterDeterministicScalarFunction(name, count, function))
}

func MustRegisterCollationUtf8(name string, compare func(left, right string) int) {
	must(RegisterCollationUtf8(name, compare))
}

func must(err error) {
	if err != nil {
		panic(err)
	}
}

func register(kind, name string, apply func(*engine.Conn) error) error {
	key := kind + " " + name
	if defaultDriver.registered[key] != nil {
		return fmt.Errorf("a %s named %q is already registered", kind, name)
	}
	if defaultDriver.registered == nil {
		defaultDriver.registered = map[string]func(*engine.Conn) error{}
	}
	defaultDriver.registered[key] = apply
	return nil
}

// aggregate reports the first error of its state from every later call.
type aggregate struct {
	state AggregateFunction
	err   error
}

func (a *aggregate) Step(ctx sqlite3.Context, args ...sqlite3.Value) {
	a.update(ctx, AggregateFunction.Step, args)
}

func (a *aggregate) Inverse(ctx sqlite3.Context, args ...sqlite3.Value) {
	a.update(ctx, AggregateFunction.WindowInverse, args)
}

type aggregateMethod = func(AggregateFunction, *FunctionContext, []driver.Value) error

func (a *aggregate) update(ctx sqlite3.Context, method aggregateMethod, args []sqlite3.Value) {
	if a.err == nil {
		a.err = method(a.state, &FunctionContext{}, engine.Arguments(args))
	}
	if a.err != nil {
		ctx.ResultError(a.err)
	}
}

func (a *aggregate) Value(ctx sqlite3.Context) {
	var value driver.Value
	if a.err == nil {
		value, a.err = a.state.WindowValue(&FunctionContext{})
	}
	engine.SetResult(ctx, value, a.err)
}

func (a *aggregate) Close() error {
	if a.state != nil {
		a.state.Final(&FunctionContext{})
	}
	return nil
}
