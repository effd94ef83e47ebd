package cluster

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// A Suite runs the tests of a package in which every test uses the real muster binary. Pass it to
// goleak.VerifyTestMain after parsing the flags. Its parallel tests must call [slot.Parallel].
type Suite struct {
	M      *testing.M
	Binary *string // receives the path of the binary
}

// Run builds the binary once, runs the tests and returns the exit code. It fails if the tests
// leave child processes behind. With -short it runs nothing.
func (s Suite) Run() int {
	if testing.Short() {
		fmt.Println("skipping tests of the real binary in short mode")
		return 0
	}
	code, err := s.run()
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return code
}

func (s Suite) run() (code int, err error) {
	dir, err := os.MkdirTemp("", "muster-suite-")
	if err != nil {
		return 0, err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	if *s.Binary, err = Build(dir); err != nil {
		return 0, err
	}
	// Make later calls of Build reuse the binary, and stop etcd's client from logging every retry.
	if err := errors.Join(os.Setenv(BinaryEnv, *s.Binary), os.Setenv("ETCD_CLIENT_DEBUG", "fatal")); err != nil {
		return 0, err
	}
	program.HideProfiles()
	program.UndoNohup()
	slot.LiftLimit()
	code = s.M.Run()
	if left := children(); len(left) > 0 {
		return 0, fmt.Errorf("the tests left processes behind: %v", left)
	}
	return code, nil
}

// children returns the PIDs and names of this process's children, including zombies. It returns
// nil on systems without /proc.
func children() []string {
	var found []string
	stats, _ := filepath.Glob("/proc/[0-9]*/stat")
	for _, name := range stats {
		b, err := os.ReadFile(name)
		if err != nil {
			continue // the process has exited
		}
		// The format is "pid (name) state ppid ...", and the name may contain any character.
		stat := string(b)
		end := strings.LastIndexByte(stat, ')') + 1
		if fields := strings.Fields(stat[end:]); len(fields) > 1 && fields[1] == strconv.Itoa(os.Getpid()) {
			found = append(found, stat[:end])
		}
	}
	return found
}
