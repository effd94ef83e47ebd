package server

import (
	"errors"
	"fmt"
	"math"

	"golang.org/x/sys/unix"
)

// lockMemory keeps every page in memory from when it is first used. A limit would end
// the process at some later moment, when it needs more: it is refused now.
func lockMemory() error {
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_MEMLOCK, &limit); err != nil {
		return err
	}
	if limit.Cur != math.MaxUint64 && unix.Geteuid() != 0 {
		return errors.New("this process may lock a part of its memory only: set LimitMEMLOCK=infinity in its unit, or run `ulimit -l unlimited` before it")
	}
	if err := unix.Mlockall(unix.MCL_CURRENT | unix.MCL_FUTURE | unix.MCL_ONFAULT); err != nil {
		return fmt.Errorf("%w: it needs CAP_IPC_LOCK", err)
	}
	return nil
}
