//go:build !unix

package main

import (
	"errors"
	"fmt"
	"os"
)

func freeze(*os.Process) error {
	return fmt.Errorf("cannot suspend the member's process: %w on this system", errors.ErrUnsupported)
}

func thaw(*os.Process) error { return errors.ErrUnsupported }
