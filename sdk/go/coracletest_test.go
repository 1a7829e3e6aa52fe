package coracletest

import (
	"bufio"
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"k8s.io/client-go/rest"
)

const pod = `{"metadata": {"name": "app", "labels": {"app": "app"}},
	"spec": {"containers": [{"name": "app", "image": "app:v1", "imagePullPolicy": "Never"}]}}`

func eventually(t *testing.T, check func() error) {
	t.Helper()
	deadline := time.Now().Add(time.Minute)
	for err := check(); err != nil; err = check() {
		if time.Now().After(deadline) {
			t.Fatal(err)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

func checkRemoved(path string) error {
	if _, err := os.Stat(path); !os.IsNotExist(err) {
		return fmt.Errorf("%s still exists", path)
	}
	return nil
}

func succeeded(response *http.Response, err error) error {
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode >= 300 {
		return fmt.Errorf("%s: %s", response.Request.URL, response.Status)
	}
	return nil
}

func TestParallelClustersRunPodsAndCleanUp(t *testing.T) {
	for _, name := range []string{"one", "other"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var cluster *Cluster
			// Registered first, so it runs after the cleanup registered by Start.
			t.Cleanup(func() {
				if cluster != nil && checkRemoved(cluster.DataDir) != nil {
					t.Error("data directory was not removed")
				}
			})
			cluster = Start(t, WithAgents(2), WithManifests("testdata/service.yaml"))
			if err := cluster.LoadImage("../../wasm-samples/prebuilt/hello.wasm", "app:v1"); err != nil {
				t.Fatal(err)
			}
			transport, err := rest.TransportFor(cluster.Config)
			if err != nil {
				t.Fatal(err)
			}
			api, pods := http.Client{Transport: transport}, cluster.Config.Host+"/api/v1/namespaces/default/pods"
			if err := succeeded(api.Post(pods, "application/json", strings.NewReader(pod))); err != nil {
				t.Fatal(err)
			}
			outside := http.Client{Timeout: 5 * time.Second}
			eventually(t, func() error { return succeeded(outside.Get("http://" + cluster.NodeIPs[1] + ":30080/")) })
		})
	}
}

func TestStartupErrorsIncludeCause(t *testing.T) {
	_, err := New(context.Background(), WithManifests("missing.yaml"))
	if err == nil || !strings.Contains(err.Error(), "missing.yaml") {
		t.Errorf("unexpected error for a missing manifest: %v", err)
	}
	t.Setenv("CORACLE_BIN", "/no/such/binary")
	if _, err = New(context.Background()); err == nil || !strings.Contains(err.Error(), "CORACLE_BIN") {
		t.Errorf("unexpected error for a missing binary: %v", err)
	}
}

func TestClusterCleansUpWhenTestIsKilled(t *testing.T) {
	if os.Getenv("CORACLETEST_CHILD") != "" {
		fmt.Println(Start(t).DataDir)
		_, _ = os.Stdin.Read(make([]byte, 1))
		return
	}
	child := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	child.Env = append(os.Environ(), "CORACLETEST_CHILD=1")
	child.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	stdin, _ := child.StdinPipe()
	defer stdin.Close()
	stdout, _ := child.StdoutPipe()
	if err := child.Start(); err != nil {
		t.Fatal(err)
	}
	line, _ := bufio.NewReader(stdout).ReadString('\n')
	dir := strings.TrimSpace(line)
	if checkRemoved(dir) == nil {
		t.Errorf("no cluster was started: %q", line)
	}
	_ = syscall.Kill(-child.Process.Pid, syscall.SIGKILL)
	_ = child.Wait()
	eventually(t, func() error { return checkRemoved(dir) })
}
