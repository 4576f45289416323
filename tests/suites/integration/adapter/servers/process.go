package servers

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/util/wait"
)

const (
	firstPort    = 20000
	pollInterval = 50 * time.Millisecond
	startTimeout = time.Minute
)

var usedPorts atomic.Int32

// nextPort returns a free port: each test has a network namespace of its own.
func nextPort() int32 {
	return firstPort + usedPorts.Add(1)
}

// launch starts a program of KUBEBUILDER_ASSETS and waits until it is ready. The program runs until
// stop is called or the test ends.
func launch(t testing.TB, name string, flags []string, isReady func(context.Context) bool) (stop func(), err error) {
	// verdicts.py looks for this line.
	t.Logf("adapter: starting %s %q", name, flags)
	command := exec.Command(filepath.Join(os.Getenv("KUBEBUILDER_ASSETS"), name), flags...)
	command.Stderr = os.Stderr
	if err := command.Start(); err != nil {
		return nil, err
	}

	running, exited := context.WithCancel(context.Background())
	go func() {
		_ = command.Wait()
		exited()
	}()
	stop = func() {
		_ = command.Process.Kill()
		<-running.Done()
	}
	t.Cleanup(stop)

	probe := func(ctx context.Context) (bool, error) { return isReady(ctx), nil }
	if wait.PollUntilContextTimeout(running, pollInterval, startTimeout, false, probe) != nil {
		stop()
		return nil, fmt.Errorf("%s did not become ready: %s", name, command.ProcessState)
	}
	return stop, nil
}
