// Describes the current user. WASI has no user IDs, so the port's constant ID must not be looked up in /etc/passwd.

package user

import (
	"cmp"
	"os"
	"strconv"
)

func current() (*User, error) {
	return &User{
		Uid:      strconv.Itoa(os.Getuid()),
		Gid:      strconv.Itoa(os.Getgid()),
		Username: cmp.Or(os.Getenv("USER"), "nonroot"),
		HomeDir:  os.Getenv("HOME"),
	}, nil
}
