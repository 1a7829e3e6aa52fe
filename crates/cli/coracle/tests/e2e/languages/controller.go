// Added to the Go template. Checks what controllers need besides the network.
package main

import (
	"bytes"
	"crypto/rand"
	"crypto/rsa"
	"math/big"
	"os"
	"os/user"
	"runtime"
	"slices"
	"syscall"
	"time"

	"github.com/fsnotify/fsnotify"
)

func controller() {
	must(os.Executable())
	must(user.Current())
	must(os.UserHomeDir())
	must(time.LoadLocation("Europe/Rome"))

	// Updates a volume as the kubelet does. All versions have the same size.
	dir := must(os.MkdirTemp("", "")) + "/"
	publish := func(version string) {
		must(0, os.Mkdir(dir+version, 0o700))
		must(0, os.WriteFile(dir+version+"/tls.crt", []byte(version), 0o600))
		must(0, os.Symlink(version, dir+"..data_tmp"))
		must(0, os.Rename(dir+"..data_tmp", dir+"..data"))
	}
	publish("..1")
	must(0, os.Symlink("..data/tls.crt", dir+"tls.crt"))
	watcher := must(fsnotify.NewWatcher())
	next := func(op fsnotify.Op, name string) {
		event := <-watcher.Events
		expect(event.Has(op) && event.Name == dir+name, event)
	}
	expect(os.IsNotExist(watcher.Add(dir + "missing")))
	must(0, watcher.Add(dir))
	must(0, watcher.Add(dir+"tls.crt"))
	publish("..2")
	next(fsnotify.Create, "..2")
	next(fsnotify.Create, "..data")
	next(fsnotify.Chmod, "tls.crt")
	next(fsnotify.Remove, "tls.crt")

	must(0, watcher.Add(dir+"tls.crt"))
	must(0, os.WriteFile(dir+"tls.crt", nil, 0o600))
	next(fsnotify.Write, "tls.crt")
	must(0, watcher.Close())
	_, isOpen := <-watcher.Events
	expect(!isOpen && watcher.Add(dir) == fsnotify.ErrClosed)
}

// Compares the host's multiplication with math/big. The last size, in bytes, exceeds the host's limit.
func signatures() {
	message, one := []byte{42}, big.NewInt(1)
	for _, size := range []int{129, 256, 384, 512, 513} {
		// Derives a public key from the signature, because generating one is slow.
		padded := slices.Concat([]byte{1}, bytes.Repeat([]byte{0xff}, size-4), []byte{0}, message)
		signature := new(big.Int).Sub(new(big.Int).Lsh(one, uint(size*8/3)), one)
		cube := new(big.Int).Exp(signature, big.NewInt(3), nil)
		key := &rsa.PublicKey{N: cube.Sub(cube, new(big.Int).SetBytes(padded)), E: 3}
		must(0, rsa.VerifyPKCS1v15(key, 0, message, signature.FillBytes(make([]byte, size))))
	}
	key := must(rsa.GenerateKey(rand.Reader, 1024))
	must(0, rsa.VerifyPKCS1v15(&key.PublicKey, 0, message, must(rsa.SignPKCS1v15(nil, key, 0, message))))
}

func fileLocks() {
	first := must(os.CreateTemp("", ""))
	second := must(os.Open(first.Name()))
	flock := func(file *os.File, how int) error { return syscall.Flock(int(file.Fd()), how) }
	must(0, flock(first, syscall.LOCK_SH))
	must(0, flock(second, syscall.LOCK_SH))
	expect(flock(second, syscall.LOCK_EX|syscall.LOCK_NB) == syscall.EWOULDBLOCK, "locked twice")

	locked := make(chan error, 1)
	go func() { locked <- flock(second, syscall.LOCK_EX) }()
	runtime.Gosched()
	expect(len(locked) == 0, "locked twice")
	must(0, first.Close())
	must(0, <-locked)
}
