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

func gone(path string) error {
	if _, err := os.Stat(path); !os.IsNotExist(err) {
		return fmt.Errorf("%s is still there", path)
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

func TestParallelClustersRunPodsAndLeaveNothing(t *testing.T) {
	for _, name := range []string{"one", "other"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var cluster *Cluster
			// Registered first, so it runs after the cleanup of Start.
			t.Cleanup(func() {
				if cluster != nil && gone(cluster.DataDir) != nil {
					t.Error("the directory is left")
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

func TestErrorsSayWhy(t *testing.T) {
	_, err := New(context.Background(), WithManifests("missing.yaml"))
	if err == nil || !strings.Contains(err.Error(), "missing.yaml") {
		t.Errorf("of a missing manifest: %v", err)
	}
	t.Setenv("CORACLE_BIN", "/no/such/program")
	if _, err = New(context.Background()); err == nil || !strings.Contains(err.Error(), "CORACLE_BIN") {
		t.Errorf("of a missing program: %v", err)
	}
}

func TestAKilledTestLeavesNothing(t *testing.T) {
	if os.Getenv("CORACLETEST_VICTIM") != "" {
		fmt.Println(Start(t).DataDir)
		_, _ = os.Stdin.Read(make([]byte, 1))
		return
	}
	victim := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	victim.Env = append(os.Environ(), "CORACLETEST_VICTIM=1")
	victim.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	stdin, _ := victim.StdinPipe()
	defer stdin.Close()
	stdout, _ := victim.StdoutPipe()
	if err := victim.Start(); err != nil {
		t.Fatal(err)
	}
	line, _ := bufio.NewReader(stdout).ReadString('\n')
	dir := strings.TrimSpace(line)
	if gone(dir) == nil {
		t.Errorf("no cluster was started: %q", line)
	}
	_ = syscall.Kill(-victim.Process.Pid, syscall.SIGKILL)
	_ = victim.Wait()
	eventually(t, func() error { return gone(dir) })
}
