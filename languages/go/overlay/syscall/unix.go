// The names that only golang.org/x/sys/unix has. WASI lacks their features, and no file is a terminal.

package unix

const (
	IGNBRK = 0x1
	BRKINT = 0x2
	PARMRK = 0x8
	ISTRIP = 0x20
	INLCR  = 0x40
	IGNCR  = 0x80
	ICRNL  = 0x100
	IXON   = 0x400
	OPOST  = 0x1
	CSIZE  = 0x30
	CS8    = 0x30
	PARENB = 0x100
	ISIG   = 0x1
	ICANON = 0x2
	ECHO   = 0x8
	ECHONL = 0x40
	IEXTEN = 0x8000
	VTIME  = 5
	VMIN   = 6
)

type Termios struct {
	Iflag, Oflag, Cflag, Lflag uint32
	Line                       uint8
	Cc                         [19]uint8
	Ispeed, Ospeed             uint32
}

type Winsize struct{ Row, Col, Xpixel, Ypixel uint16 }

type Utsname struct{ Sysname, Nodename, Release, Version, Machine, Domainname [65]byte }

// As on Linux, the results of these two are not nil after an error. Callers rely on that.
func IoctlGetTermios(int, uint) (*Termios, error) { return &Termios{}, ENOSYS }
func IoctlGetWinsize(int, uint) (*Winsize, error) { return &Winsize{}, ENOSYS }

func FcntlInt(uintptr, int, int) (int, error)   { return -1, ENOSYS }
func IoctlSetTermios(int, uint, *Termios) error { return ENOSYS }
func IoctlSetWinsize(int, uint, *Winsize) error { return ENOSYS }
func Msync([]byte, int) error                   { return ENOSYS }
func Uname(*Utsname) error                      { return ENOSYS }

func ByteSliceToString(text []byte) string {
	for index, character := range text {
		if character == 0 {
			return string(text[:index])
		}
	}
	return string(text)
}
