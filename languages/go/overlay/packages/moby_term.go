// WASI has no terminal control, so no file is a terminal.

package term

import (
	"io"
	"os"
	"syscall"
)

type State struct{}
type Winsize struct{ Height, Width uint16 }

func StdStreams() (io.ReadCloser, io.Writer, io.Writer) { return os.Stdin, os.Stdout, os.Stderr }

func GetFdInfo(stream interface{}) (uintptr, bool) {
	if file, isFile := stream.(*os.File); isFile {
		return file.Fd(), false
	}
	return 0, false
}

func IsTerminal(uintptr) bool                      { return false }
func GetWinsize(uintptr) (*Winsize, error)         { return &Winsize{}, syscall.ENOTTY }
func SetWinsize(uintptr, *Winsize) error           { return syscall.ENOTTY }
func SaveState(uintptr) (*State, error)            { return nil, syscall.ENOTTY }
func RestoreTerminal(uintptr, *State) error        { return syscall.ENOTTY }
func DisableEcho(uintptr, *State) error            { return syscall.ENOTTY }
func MakeRaw(uintptr) (*State, error)              { return nil, syscall.ENOTTY }
func SetRawTerminal(uintptr) (*State, error)       { return nil, syscall.ENOTTY }
func SetRawTerminalOutput(uintptr) (*State, error) { return nil, syscall.ENOTTY }
