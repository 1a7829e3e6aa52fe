// The API of fsnotify 1.x, implemented by polling. Events are those of inotify, which programs rely on to follow
// Kubernetes volumes: a watched file that is replaced gets Remove and loses its watch, and a replaced directory entry
// such as ..data gets Create. A rename appears as Remove and Create.
//
// This file is compiled with the language version in fsnotify's go.mod, so it cannot use generics.

package fsnotify

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sort"
	"strings"
	"sync"
	"time"
)

const pollPeriod = time.Second

var (
	ErrClosed           = errors.New("fsnotify: the watcher is closed")
	ErrNonExistentWatch = errors.New("fsnotify: the path is not watched")
	// ErrEventOverflow never occurs: polling pauses until the program has received all events.
	ErrEventOverflow = errors.New("fsnotify: too many events")
)

type Op uint32

const Create, Write, Remove, Rename, Chmod Op = 1, 2, 4, 8, 16

func (op Op) Has(other Op) bool { return op&other != 0 }

func (op Op) String() string {
	var names []string
	for bit, name := range []string{"CREATE", "WRITE", "REMOVE", "RENAME", "CHMOD"} {
		if op.Has(1 << uint(bit)) {
			names = append(names, name)
		}
	}
	return strings.Join(names, "|")
}

type Event struct {
	Name string
	Op   Op
}

func (event Event) Has(op Op) bool { return event.Op.Has(op) }
func (event Event) String() string { return fmt.Sprintf("%s %q", event.Op, event.Name) }

type Watcher struct {
	Events chan Event
	Errors chan error

	closed chan struct{}
	mutex  sync.Mutex
	// Nil once the watcher is closed.
	watches map[string]snapshot
}

func NewWatcher() (*Watcher, error) { return NewBufferedWatcher(0) }

func NewBufferedWatcher(size uint) (*Watcher, error) {
	w := &Watcher{
		Events:  make(chan Event, size),
		Errors:  make(chan error),
		closed:  make(chan struct{}),
		watches: map[string]snapshot{},
	}
	go w.run()
	return w, nil
}

type option struct{}

// WithBufferSize applies only to Windows.
func WithBufferSize(int) option { return option{} }

func (w *Watcher) AddWith(path string, _ ...option) error { return w.Add(path) }

func (w *Watcher) Add(path string) error {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	if w.watches == nil {
		return ErrClosed
	}
	path = filepath.Clean(path)
	current, err := scan(path)
	// An existing snapshot stays, so that changes since the last poll are reported.
	if _, isWatched := w.watches[path]; err == nil && !isWatched {
		w.watches[path] = current
	}
	return err
}

func (w *Watcher) Remove(path string) error {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	path = filepath.Clean(path)
	if _, isWatched := w.watches[path]; !isWatched && w.watches != nil {
		return fmt.Errorf("%w: %s", ErrNonExistentWatch, path)
	}
	delete(w.watches, path)
	return nil
}

func (w *Watcher) WatchList() (paths []string) {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	for path := range w.watches {
		paths = append(paths, path)
	}
	sort.Strings(paths)
	return paths
}

func (w *Watcher) Close() error {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	if w.watches != nil {
		w.watches = nil
		close(w.closed)
	}
	return nil
}

func (w *Watcher) run() {
	defer close(w.Events)
	defer close(w.Errors)
	for {
		select {
		case <-time.After(pollPeriod):
		case <-w.closed:
			return
		}
		for _, path := range w.WatchList() {
			events, err := w.poll(path)
			if err != nil {
				select {
				case w.Errors <- err:
				case <-w.closed:
				}
			}
			for _, event := range events {
				select {
				case w.Events <- event:
				case <-w.closed:
				}
			}
		}
	}
}

func (w *Watcher) poll(path string) ([]Event, error) {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	old, isWatched := w.watches[path]
	if !isWatched {
		return nil, nil
	}
	current, err := scan(path)
	switch {
	case err != nil && !os.IsNotExist(err):
		return nil, err
	case err != nil || !old.isSame(current.file):
		delete(w.watches, path)
		events := compare(old.entries, nil)
		if !old.IsDir() {
			// inotify reports the change of the link count.
			events = append(events, Event{path, Chmod})
		}
		return append(events, Event{path, Remove}), nil
	}
	w.watches[path] = current
	if old.isModified(current.file) {
		return []Event{{path, Write}}, nil
	}
	return compare(old.entries, current.entries), nil
}

func compare(old, current map[string]file) (events []Event) {
	for path, after := range current {
		if before, existed := old[path]; !existed || !before.isSame(after) {
			events = append(events, Event{path, Create})
			if after.Mode().IsRegular() && after.Size() > 0 {
				events = append(events, Event{path, Write})
			}
		} else if before.isModified(after) {
			events = append(events, Event{path, Write})
		}
	}
	for path := range old {
		if _, exists := current[path]; !exists {
			events = append(events, Event{path, Remove})
		}
	}
	sort.SliceStable(events, func(i, j int) bool { return events[i].Name < events[j].Name })
	return events
}

// snapshot is a watched path with its symbolic links resolved, and its entries if it is a directory.
type snapshot struct {
	file
	entries map[string]file
}

type file struct {
	os.FileInfo
	// Where symbolic links lead. Inode numbers alone do not identify a file, because they are reused.
	target string
}

func (f file) isSame(other file) bool {
	return f.target == other.target && os.SameFile(f.FileInfo, other.FileInfo)
}

func (f file) isModified(other file) bool {
	return !f.IsDir() && (f.Size() != other.Size() || !f.ModTime().Equal(other.ModTime()))
}

func scan(path string) (found snapshot, err error) {
	if found.FileInfo, err = os.Stat(path); err != nil {
		return found, err
	}
	// This can fail for a valid path, because the parents of a mount point need not exist in WASI.
	if found.target, _ = filepath.EvalSymlinks(path); !found.IsDir() {
		return found, nil
	}
	entries, err := os.ReadDir(path)
	found.entries = map[string]file{}
	for _, entry := range entries {
		name, target := filepath.Join(path, entry.Name()), ""
		info, err := os.Lstat(name)
		if err == nil && info.Mode()&os.ModeSymlink != 0 {
			target, err = os.Readlink(name)
		}
		if err == nil {
			found.entries[name] = file{info, target}
		} else if !os.IsNotExist(err) {
			return found, err
		}
	}
	return found, err
}
