// Package slot gives the machine one budget for the tests that run real processes. Such tests mostly
// wait, so many of them can share a core, but too many make each other miss their deadlines.
//
// A slot is a locked file, so all test processes of a user share the slots, and a process that dies
// releases its own. A test that wants a slot first locks the queue, which makes the packages take
// turns.
package slot

import (
	"flag"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"runtime"
	"sync"
	"testing"
	"time"
)

// DirEnv names an environment variable that holds the directory of the slots. A test that runs again
// in a child process must give the child its own directory, because the parent keeps its slot.
const DirEnv = "MUSTERTEST_SLOTS"

// WaitAttr is the attribute with which a test reports how long it has waited for its slot.
const WaitAttr = "slot-wait"

const (
	perCore      = 4
	pollInterval = 20 * time.Millisecond
)

var (
	turn sync.Mutex // lets one test of this process wait in the queue
	held sync.Map   // the file of each slot that this process holds, by the name of its test
)

// Parallel calls t.Parallel, and then waits for a slot, which the test holds until it ends. A test
// gives up its slot when one of its subtests asks for one.
func Parallel(t *testing.T) {
	t.Helper()
	for name := t.Name(); name != "."; name = path.Dir(name) {
		release(name)
	}
	t.Parallel()

	began := time.Now()
	file, err := take(directory(), perCore*runtime.NumCPU())
	if err != nil {
		t.Fatalf("wait for a slot: %v", err)
	}
	t.Attr(WaitAttr, time.Since(began).String())
	held.Store(t.Name(), file)
	t.Cleanup(func() { release(t.Name()) })
}

// LiftLimit lets the slots alone limit the parallel tests of a package, unless the command line has
// -test.parallel. TestMain calls it if the package's parallel tests use [Parallel].
func LiftLimit() {
	flag.Parse()
	given := false
	flag.Visit(func(f *flag.Flag) { given = given || f.Name == "test.parallel" })
	if !given {
		_ = flag.Set("test.parallel", "10000") // package testing defines the flag
	}
}

// Withhold keeps further tests from getting a slot until the result is closed.
func Withhold() (*os.File, error) { return lockQueue(directory()) }

func directory() string {
	if dir := os.Getenv(DirEnv); dir != "" {
		return dir
	}
	return filepath.Join(os.TempDir(), fmt.Sprint("muster-test-slots-", os.Getuid()))
}

func release(test string) {
	if file, ok := held.LoadAndDelete(test); ok {
		file.(*os.File).Close()
	}
}

func lockQueue(dir string) (*os.File, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	return lock(filepath.Join(dir, "queue"), true)
}

// take waits until one of the count slots in dir is free, and returns its locked file.
func take(dir string, count int) (*os.File, error) {
	turn.Lock()
	defer turn.Unlock()
	queue, err := lockQueue(dir)
	if err != nil {
		return nil, err
	}
	defer queue.Close()

	for tick := time.Tick(pollInterval); ; <-tick {
		for i := range count {
			if file, err := lock(filepath.Join(dir, fmt.Sprint(i)), false); file != nil || err != nil {
				return file, err
			}
		}
	}
}
