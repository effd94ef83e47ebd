//go:build !linux

package pipeout

import (
	"errors"
	"os"
	"time"
)

func duplicatePipe(*os.File) (fd int, socket bool, err error) { return -1, false, nil }

func unreadBytes(int) (int64, error) { return 0, errors.ErrUnsupported }

func unreadSocketBytes(int) (int64, error) { return 0, errors.ErrUnsupported }

func hasRoom(int) bool { return false }

func awaitClose(int, time.Duration) (bool, error) { return false, errors.ErrUnsupported }
