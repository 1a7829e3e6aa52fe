package logrus

// Releases before 1.9.4 do not define this for WASI. Later ones also report no terminal.
func isTerminal(int) bool { return false }
