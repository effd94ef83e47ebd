//go:build !linux

package registrar

import "errors"

func adoptOrphans() error { return errors.ErrUnsupported }
