package fsnotify

import (
	"errors"
	"os"
	"slices"
	"testing"
)

func TestPollReportsChanges(t *testing.T) {
	for _, test := range []struct {
		name, watched string
		change        func() error
		want          []Event
		losesWatch    bool
	}{
		{"no change", ".", func() error { return nil }, nil, false},
		{"new file", ".", func() error { return write("new", "text") }, []Event{{"new", Create}, {"new", Write}}, false},
		{"edited file", "key", func() error { return write("key", "longer") }, []Event{{"key", Write}}, false},
		{"removed entry", ".", func() error { return os.Remove("key") }, []Event{{"key", Remove}}, false},
		{"updated volume", ".", updateVolume, []Event{{"..data", Create}}, false},
		{"file in updated volume", "key", updateVolume, []Event{{"key", Chmod}, {"key", Remove}}, true},
	} {
		t.Run(test.name, func(t *testing.T) {
			enterVolume(t)
			// Without the polling goroutine, the test does not depend on time.
			watcher := &Watcher{watches: map[string]snapshot{}}
			must(t, watcher.Add(test.watched), test.change())
			for _, want := range [][]Event{test.want, nil} {
				if got, err := watcher.poll(test.watched); err != nil || !slices.Equal(got, want) {
					t.Errorf("poll() = %v, %v; want %v", got, err, want)
				}
			}
			if err := watcher.Remove(test.watched); errors.Is(err, ErrNonExistentWatch) != test.losesWatch {
				t.Errorf("Remove() = %v, but losesWatch is %v", err, test.losesWatch)
			}
		})
	}
}

func TestCloseEndsEventsAndRejectsWatches(t *testing.T) {
	watcher, err := NewWatcher()
	must(t, err, watcher.Close(), watcher.Close())
	for event := range watcher.Events {
		t.Errorf("unexpected event %v", event)
	}
	if err := watcher.Add("."); !errors.Is(err, ErrClosed) {
		t.Errorf("Add() = %v; want %v", err, ErrClosed)
	}
}

// enterVolume changes to a directory with the layout of a ConfigMap volume.
func enterVolume(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, version := range []string{"v1", "v2"} {
		must(t, os.Mkdir(version, 0o700), write(version+"/key", version))
	}
	must(t, os.Symlink("v1", "..data"), os.Symlink("..data/key", "key"))
}

func updateVolume() error {
	return errors.Join(os.Symlink("v2", "next"), os.Rename("next", "..data"))
}

func write(path, content string) error { return os.WriteFile(path, []byte(content), 0o600) }

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}
