// WASI cannot query permissions, so this tries to write to the directory.

package in_toto

import "os"

func isWritable(dir string) error {
	probe, err := os.MkdirTemp(dir, "")
	if err != nil {
		return err
	}
	return os.Remove(probe)
}
