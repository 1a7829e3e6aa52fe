// Reads the container's memory limit from the cgroup v2 files that the runtime provides.

package memlimit

import (
	"os"
	"strconv"
	"strings"
)

var FromCgroupV2, FromCgroupHybrid = FromCgroup, FromCgroup

func FromCgroupV1() (uint64, error) { return 0, ErrCgroupsNotSupported }

func FromCgroup() (uint64, error) {
	content, err := os.ReadFile("/sys/fs/cgroup/memory.max")
	if err != nil {
		return 0, err
	}
	if limit := strings.TrimSpace(string(content)); limit != "max" {
		return strconv.ParseUint(limit, 10, 64)
	}
	return 0, ErrNoLimit
}
