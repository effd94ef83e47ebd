package server

import (
	"errors"
	"fmt"
	"math"

	"golang.org/x/sys/unix"
)

// lockMemory makes the kernel lock each page in memory on first use. It returns an error unless
// RLIMIT_MEMLOCK is unlimited, because the process would later crash on reaching the limit.
func lockMemory() error {
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_MEMLOCK, &limit); err != nil {
		return err
	}
	if limit.Cur != math.MaxUint64 && unix.Geteuid() != 0 {
		return errors.New("cannot lock memory because RLIMIT_MEMLOCK is not unlimited: set LimitMEMLOCK=infinity in the systemd unit, or run `ulimit -l unlimited` first")
	}
	if err := unix.Mlockall(unix.MCL_CURRENT | unix.MCL_FUTURE | unix.MCL_ONFAULT); err != nil {
		return fmt.Errorf("%w: locking memory requires CAP_IPC_LOCK", err)
	}
	return nil
}
