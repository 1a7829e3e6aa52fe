// Provides the time zone database that base images have, and reads the local zone from TZ.

package time

import (
	"syscall"
	_ "time/tzdata"
)

var platformZoneSources = []string{"/usr/share/zoneinfo/"}

func initLocal() {
	name, isSet := syscall.Getenv("TZ")
	if !isSet {
		name = "/etc/localtime"
	}
	if name != "" && name[0] == ':' {
		name = name[1:]
	}
	sources := platformZoneSources
	if name != "" && name[0] == '/' {
		sources = []string{""}
	}
	if location, err := loadLocation(name, sources); err == nil {
		localLoc = *location
	}
	localLoc.name = "Local"
}
