// Package coracletest starts isolated Kubernetes clusters for tests, with controllers and nodes that run
// WebAssembly pods.
//
//	func TestOperator(t *testing.T) {
//		t.Parallel()
//		cluster := coracletest.Start(t, coracletest.WithManifests("testdata/crds.yaml"))
//		client := kubernetes.NewForConfigOrDie(cluster.Config)
//		...
//	}
//
// Each cluster is one coracle process, located through $CORACLE_BIN or PATH. It uses separate ports and
// loopback addresses, and exits with the test process even if that process is killed.
package coracletest

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
)

const (
	// startTimeout is how long Start waits for a cluster before the test fails.
	startTimeout = time.Minute
	// stopTimeout is how long a cluster may take to stop before it is killed.
	stopTimeout = 30 * time.Second
	// logBytesMax is the size limit of the log buffer; older lines are dropped.
	logBytesMax = 64 << 10
)

// Cluster is a running cluster.
type Cluster struct {
	// Config has administrator credentials and no client-side rate limit.
	Config *rest.Config `json:"-"`
	// Kubeconfig is the path to an equivalent kubeconfig file, for kubectl and Helm.
	Kubeconfig string `json:"kubeconfig"`
	// DataDir is the cluster's temporary directory.
	DataDir string `json:"dataDir"`
	// NodeIPs are the addresses that serve NodePort Services.
	NodeIPs []string `json:"nodeIPs"`

	process *exec.Cmd
	// stdin is never written. The cluster exits when it closes, including when the test is killed.
	stdin    io.Closer
	log      tail
	stopOnce sync.Once
	stopErr  error
}

// Option configures a cluster.
type Option func(arguments []string) []string

// WithAgents sets the number of nodes (default 1). Use 0 to run only the control plane.
func WithAgents(agents int) Option {
	return WithArgs("--agents", strconv.Itoa(agents))
}

// WithManifests applies manifest files during startup.
func WithManifests(paths ...string) Option {
	return func(arguments []string) []string {
		for _, path := range paths {
			arguments = append(arguments, "--filename="+path)
		}
		return arguments
	}
}

// WithArgs passes extra flags to "coracle up".
func WithArgs(flags ...string) Option {
	return func(arguments []string) []string { return append(arguments, flags...) }
}

// Start starts a cluster that is stopped when the test ends. If the test has failed, the cluster's log is shown.
func Start(t testing.TB, options ...Option) *Cluster {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	cluster, err := New(ctx, options...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := cluster.Stop(); err != nil {
			t.Error(err)
		} else if log := cluster.Log(); t.Failed() && log != "" {
			t.Logf("cluster log:\n%s", log)
		}
	})
	return cluster
}

// New starts a cluster that the caller must stop, for example in TestMain. ctx applies only to startup.
func New(ctx context.Context, options ...Option) (*Cluster, error) {
	arguments := []string{"up", "--ephemeral", "--port=0", "--node-ip=auto", "--exit-with-stdin", "--output=json"}
	for _, option := range options {
		arguments = option(arguments)
	}
	binary := os.Getenv("CORACLE_BIN")
	if binary == "" {
		binary = "coracle"
	}
	cluster := &Cluster{process: exec.Command(binary, arguments...)}
	stdout, err := cluster.spawn()
	if err != nil {
		return nil, fmt.Errorf("failed to run coracle (install it or set CORACLE_BIN): %w", err)
	}
	if err := cluster.awaitReady(ctx, stdout); err != nil {
		// Stop first so that the log is complete and includes the cause.
		_ = cluster.Stop()
		return nil, fmt.Errorf("the cluster did not become ready: %w\n%s", err, cluster.Log())
	}
	return cluster, nil
}

// LoadImage loads a .wasm file or image archive onto every node. The name is optional for archives.
func (c *Cluster) LoadImage(path, name string) error {
	arguments := []string{"image", "--data-dir", c.DataDir, "load", "--", path}
	if name != "" {
		arguments = append(arguments, name)
	}
	if output, err := exec.Command(c.process.Path, arguments...).CombinedOutput(); err != nil {
		return fmt.Errorf("failed to load image %s: %w\n%s", path, err, output)
	}
	return nil
}

// Log returns the tail of the cluster log.
func (c *Cluster) Log() string {
	return c.log.String()
}

// Stop terminates the cluster and waits until its directory is removed. It is idempotent.
func (c *Cluster) Stop() error {
	c.stopOnce.Do(func() {
		_ = c.stdin.Close()
		kill := time.AfterFunc(stopTimeout, func() { _ = c.process.Process.Kill() })
		defer kill.Stop()
		if err := c.process.Wait(); err != nil {
			c.stopErr = fmt.Errorf("the cluster exited with an error: %w\n%s", err, c.Log())
			// A killed process cannot remove its own directory.
			_ = os.RemoveAll(c.DataDir)
		}
	})
	return c.stopErr
}

func (c *Cluster) spawn() (stdout io.Reader, err error) {
	// Use a separate process group so that the cluster can clean up when the test's group is signaled.
	c.process.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	c.process.Stderr = &c.log
	if c.stdin, err = c.process.StdinPipe(); err != nil {
		return nil, err
	}
	if stdout, err = c.process.StdoutPipe(); err != nil {
		return nil, err
	}
	return stdout, c.process.Start()
}

// awaitReady reads the one line of JSON that a ready cluster prints.
func (c *Cluster) awaitReady(ctx context.Context, stdout io.Reader) error {
	lines := make(chan []byte, 1)
	go func() {
		reader := bufio.NewReader(stdout)
		line, _ := reader.ReadBytes('\n')
		lines <- line
		// Flags such as --audit-log-path=- continue writing to stdout.
		_, _ = io.Copy(&c.log, reader)
	}()
	var line []byte
	select {
	case line = <-lines:
	case <-ctx.Done():
		return ctx.Err()
	}
	if len(line) == 0 {
		return fmt.Errorf("%s exited during startup", c.process.Path)
	}
	if err := json.Unmarshal(line, c); err != nil {
		return fmt.Errorf("invalid output from %s: %q: %w", c.process.Path, line, err)
	}
	config, err := clientcmd.BuildConfigFromFlags("", c.Kubeconfig)
	if err != nil {
		return err
	}
	// client-go's default limit of 5 QPS would dominate test time.
	config.QPS = -1
	c.Config = config
	return nil
}

// tail keeps the last logBytesMax bytes that were written to it.
type tail struct {
	mutex sync.Mutex
	bytes []byte
}

func (t *tail) Write(more []byte) (int, error) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	t.bytes = append(t.bytes, more...)
	if excess := len(t.bytes) - logBytesMax; excess > 0 {
		t.bytes = t.bytes[excess:]
	}
	return len(more), nil
}

func (t *tail) String() string {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	return string(t.bytes)
}
