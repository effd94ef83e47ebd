//go:build !linux

package runtimetune

import "time"

func processCPU() (_ time.Duration, known bool) { return 0, false }
