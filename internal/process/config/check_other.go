//go:build !linux

package config

import "net"

func isWritable(string) bool    { return true }
func isTaken(*net.TCPAddr) bool { return false }
