// Gives the process an executable path and a home directory, as a Linux container has.

package os

import "internal/filepathlite"

func init() {
	if Getenv("HOME") == "" {
		Setenv("HOME", "/")
	}
}

// The runtime passes the container's command as the first argument.
func executable() (string, error) {
	if args := runtime_args(); len(args) > 0 {
		if filepathlite.IsAbs(args[0]) {
			return args[0], nil
		}
		return filepathlite.Clean(initialDirectory + "/" + args[0]), nil
	}
	return "", ErrNotExist
}

var initialDirectory = Getenv("PWD")
