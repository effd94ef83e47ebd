package trustedexec

import (
	"errors"
	"os/exec"
)

func checkRootOwned(string) error { return errors.New("commands are not supported on Windows") }

func setProcessGroup(*exec.Cmd) {}
