package config

import "errors"

// ErrInvalid matches the errors of [Invalid] and [Usage].
var ErrInvalid = errors.New("invalid settings")

// Invalid marks err as an error in a program's settings. It returns nil if err is nil.
func Invalid(err error) error {
	if err == nil {
		return nil
	}
	return invalidError{err}
}

type invalidError struct{ error }

func (e invalidError) Unwrap() error      { return e.error }
func (invalidError) Is(target error) bool { return target == ErrInvalid }

// Usage marks err as an error in how a command was invoked. The program exits with code 2.
func Usage(err error) error { return usageError{invalidError{err}} }

type usageError struct{ invalidError }

func (usageError) ExitCode() int { return 2 }
