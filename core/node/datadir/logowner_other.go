//go:build !unix

package datadir

import (
	"errors"
	"io"
	"time"
)

// On these systems, only its path identifies the owner of a log.

func inodeOf(string) uint64 { return 0 }

func changeTime(string) time.Time { return time.Time{} }

func lockDir(string) (io.Closer, error) { return nil, errors.ErrUnsupported }
