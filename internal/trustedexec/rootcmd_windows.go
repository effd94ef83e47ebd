package trustedexec

import (
	"errors"
	"os/exec"
)

func rootOwned(string) error { return errors.New("commands are not supported on Windows") }

func ownGroup(*exec.Cmd) {}
