package systemd

import (
	"log/slog"

	"github.com/musterhq/muster/internal/base/clip"
)

// Final marks err as one that no restart can cure, even during the boot or after the process has
// become ready. Under systemd, it shows err in 'systemctl status', and the result's ExitCode method
// returns [ExitConfig].
func Final(err error) error {
	if !supervised() {
		return err
	}

	send(slog.New(slog.DiscardHandler), "STATUS="+clip.Valid(err.Error(), 1000))
	return finalError{err}
}

type finalError struct{ error }

func (e finalError) Unwrap() error { return e.error }
func (finalError) ExitCode() int   { return ExitConfig }
