// go-git requires this function from every platform.

package git

func isSymlinkWindowsNonAdmin(error) bool { return false }
