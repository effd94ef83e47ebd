//go:build !linux

package governor

import "time"

func processCPU() (_ time.Duration, known bool) { return 0, false }
