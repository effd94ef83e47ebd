package config

// Usage marks err as an error in how a command was invoked. The program exits with code 2.
func Usage(err error) error { return usageError{err} }

type usageError struct{ error }

func (e usageError) Unwrap() error { return e.error }
func (usageError) ExitCode() int   { return 2 }
