// Lets backups pause the writes of ncruces/go-sqlite3, which in WAL mode never releases its lock.

package vfs

import (
	"os"

	"github.com/ncruces/go-sqlite3/internal/dotlk"
)

func osWriteAt(file *os.File, data []byte, offset int64) (int, error) {
	if err := dotlk.YieldToBackup(file.Name()); err != nil {
		return 0, err
	}
	return osWriteAtOriginal(file, data, offset)
}
