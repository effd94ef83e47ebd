//go:build !unix

package main

import (
	"errors"
	"fmt"
	"os"
	"time"
)

func freeze(*os.Process, time.Duration) error {
	return fmt.Errorf("cannot suspend the member's process: %w on this system", errors.ErrUnsupported)
}
