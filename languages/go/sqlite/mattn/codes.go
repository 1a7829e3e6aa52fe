//go:build go1.27

// Errors, and the constants of SQLite's C interface.

package sqlite3

import (
	"syscall"

	"coracle.dev/sqlite/engine"
)

// Error is an error that SQLite reported.
type Error struct {
	Code         ErrNo
	ExtendedCode ErrNoExtended
	SystemErrno  syscall.Errno
	message      string
}

// ErrNo is a primary result code.
type ErrNo int

// ErrNoExtended is an extended result code.
type ErrNoExtended int

const ErrNoMask = 0xff

func newError(failure engine.Failure) error {
	return Error{ErrNo(failure.Code & ErrNoMask), ErrNoExtended(failure.Code), failure.Errno, failure.Message}
}

func (e Error) Error() string {
	if e.message == "" {
		return e.Code.Error()
	}
	return e.message
}

func (e ErrNo) Error() string               { return engine.Describe(int(e)) }
func (e ErrNo) Extend(by int) ErrNoExtended { return ErrNoExtended(int(e) | by<<8) }
func (e ErrNoExtended) Error() string       { return engine.Describe(int(e)) }

var (
	ErrError      = ErrNo(1)
	ErrInternal   = ErrNo(2)
	ErrPerm       = ErrNo(3)
	ErrAbort      = ErrNo(4)
	ErrBusy       = ErrNo(5)
	ErrLocked     = ErrNo(6)
	ErrNomem      = ErrNo(7)
	ErrReadonly   = ErrNo(8)
	ErrInterrupt  = ErrNo(9)
	ErrIoErr      = ErrNo(10)
	ErrCorrupt    = ErrNo(11)
	ErrNotFound   = ErrNo(12)
	ErrFull       = ErrNo(13)
	ErrCantOpen   = ErrNo(14)
	ErrProtocol   = ErrNo(15)
	ErrEmpty      = ErrNo(16)
	ErrSchema     = ErrNo(17)
	ErrTooBig     = ErrNo(18)
	ErrConstraint = ErrNo(19)
	ErrMismatch   = ErrNo(20)
	ErrMisuse     = ErrNo(21)
	ErrNoLFS      = ErrNo(22)
	ErrAuth       = ErrNo(23)
	ErrFormat     = ErrNo(24)
	ErrRange      = ErrNo(25)
	ErrNotADB     = ErrNo(26)
	ErrNotice     = ErrNo(27)
	ErrWarning    = ErrNo(28)
)

var (
	ErrIoErrRead              = ErrIoErr.Extend(1)
	ErrIoErrShortRead         = ErrIoErr.Extend(2)
	ErrIoErrWrite             = ErrIoErr.Extend(3)
	ErrIoErrFsync             = ErrIoErr.Extend(4)
	ErrIoErrDirFsync          = ErrIoErr.Extend(5)
	ErrIoErrTruncate          = ErrIoErr.Extend(6)
	ErrIoErrFstat             = ErrIoErr.Extend(7)
	ErrIoErrUnlock            = ErrIoErr.Extend(8)
	ErrIoErrRDlock            = ErrIoErr.Extend(9)
	ErrIoErrDelete            = ErrIoErr.Extend(10)
	ErrIoErrBlocked           = ErrIoErr.Extend(11)
	ErrIoErrNoMem             = ErrIoErr.Extend(12)
	ErrIoErrAccess            = ErrIoErr.Extend(13)
	ErrIoErrCheckReservedLock = ErrIoErr.Extend(14)
	ErrIoErrLock              = ErrIoErr.Extend(15)
	ErrIoErrClose             = ErrIoErr.Extend(16)
	ErrIoErrDirClose          = ErrIoErr.Extend(17)
	ErrIoErrSHMOpen           = ErrIoErr.Extend(18)
	ErrIoErrSHMSize           = ErrIoErr.Extend(19)
	ErrIoErrSHMLock           = ErrIoErr.Extend(20)
	ErrIoErrSHMMap            = ErrIoErr.Extend(21)
	ErrIoErrSeek              = ErrIoErr.Extend(22)
	ErrIoErrDeleteNoent       = ErrIoErr.Extend(23)
	ErrIoErrMMap              = ErrIoErr.Extend(24)
	ErrIoErrGetTempPath       = ErrIoErr.Extend(25)
	ErrIoErrConvPath          = ErrIoErr.Extend(26)
	ErrLockedSharedCache      = ErrLocked.Extend(1)
	ErrBusyRecovery           = ErrBusy.Extend(1)
	ErrBusySnapshot           = ErrBusy.Extend(2)
	ErrCantOpenNoTempDir      = ErrCantOpen.Extend(1)
	ErrCantOpenIsDir          = ErrCantOpen.Extend(2)
	ErrCantOpenFullPath       = ErrCantOpen.Extend(3)
	ErrCantOpenConvPath       = ErrCantOpen.Extend(4)
	ErrCorruptVTab            = ErrCorrupt.Extend(1)
	ErrReadonlyRecovery       = ErrReadonly.Extend(1)
	ErrReadonlyCantLock       = ErrReadonly.Extend(2)
	ErrReadonlyRollback       = ErrReadonly.Extend(3)
	ErrReadonlyDbMoved        = ErrReadonly.Extend(4)
	ErrAbortRollback          = ErrAbort.Extend(2)
	ErrConstraintCheck        = ErrConstraint.Extend(1)
	ErrConstraintCommitHook   = ErrConstraint.Extend(2)
	ErrConstraintForeignKey   = ErrConstraint.Extend(3)
	ErrConstraintFunction     = ErrConstraint.Extend(4)
	ErrConstraintNotNull      = ErrConstraint.Extend(5)
	ErrConstraintPrimaryKey   = ErrConstraint.Extend(6)
	ErrConstraintTrigger      = ErrConstraint.Extend(7)
	ErrConstraintUnique       = ErrConstraint.Extend(8)
	ErrConstraintVTab         = ErrConstraint.Extend(9)
	ErrConstraintRowID        = ErrConstraint.Extend(10)
	ErrNoticeRecoverWAL       = ErrNotice.Extend(1)
	ErrNoticeRecoverRollback  = ErrNotice.Extend(2)
	ErrWarningAutoIndex       = ErrWarning.Extend(1)
)

// Results of an authorizer.
const (
	SQLITE_OK     = 0
	SQLITE_DENY   = 1
	SQLITE_IGNORE = 2
)

// Actions that authorizers and update hooks receive.
const (
	SQLITE_CREATE_INDEX        = 1
	SQLITE_CREATE_TABLE        = 2
	SQLITE_CREATE_TEMP_INDEX   = 3
	SQLITE_CREATE_TEMP_TABLE   = 4
	SQLITE_CREATE_TEMP_TRIGGER = 5
	SQLITE_CREATE_TEMP_VIEW    = 6
	SQLITE_CREATE_TRIGGER      = 7
	SQLITE_CREATE_VIEW         = 8
	SQLITE_DELETE              = 9
	SQLITE_DROP_INDEX          = 10
	SQLITE_DROP_TABLE          = 11
	SQLITE_DROP_TEMP_INDEX     = 12
	SQLITE_DROP_TEMP_TABLE     = 13
	SQLITE_DROP_TEMP_TRIGGER   = 14
	SQLITE_DROP_TEMP_VIEW      = 15
	SQLITE_DROP_TRIGGER        = 16
	SQLITE_DROP_VIEW           = 17
	SQLITE_INSERT              = 18
	SQLITE_PRAGMA              = 19
	SQLITE_READ                = 20
	SQLITE_SELECT              = 21
	SQLITE_TRANSACTION         = 22
	SQLITE_UPDATE              = 23
	SQLITE_ATTACH              = 24
	SQLITE_DETACH              = 25
	SQLITE_ALTER_TABLE         = 26
	SQLITE_REINDEX             = 27
	SQLITE_ANALYZE             = 28
	SQLITE_CREATE_VTABLE       = 29
	SQLITE_DROP_VTABLE         = 30
	SQLITE_FUNCTION            = 31
	SQLITE_SAVEPOINT           = 32
	SQLITE_RECURSIVE           = 33
)

// Limits.
const (
	SQLITE_LIMIT_LENGTH              = 0
	SQLITE_LIMIT_SQL_LENGTH          = 1
	SQLITE_LIMIT_COLUMN              = 2
	SQLITE_LIMIT_EXPR_DEPTH          = 3
	SQLITE_LIMIT_COMPOUND_SELECT     = 4
	SQLITE_LIMIT_VDBE_OP             = 5
	SQLITE_LIMIT_FUNCTION_ARG        = 6
	SQLITE_LIMIT_ATTACHED            = 7
	SQLITE_LIMIT_LIKE_PATTERN_LENGTH = 8
	SQLITE_LIMIT_VARIABLE_NUMBER     = 9
	SQLITE_LIMIT_TRIGGER_DEPTH       = 10
	SQLITE_LIMIT_WORKER_THREADS      = 11
)
