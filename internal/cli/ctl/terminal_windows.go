package ctl

import "golang.org/x/sys/windows"

// hideInput turns off the echo of a console; it fails for anything else.
func hideInput(fd int) (show func(), err error) {
	console := windows.Handle(fd)
	var old uint32
	if err := windows.GetConsoleMode(console, &old); err != nil {
		return nil, err
	}
	if err := windows.SetConsoleMode(console, old&^windows.ENABLE_ECHO_INPUT); err != nil {
		return nil, err
	}
	return func() { _ = windows.SetConsoleMode(console, old) }, nil
}

func isConsole(fd int) bool {
	var mode uint32
	return windows.GetConsoleMode(windows.Handle(fd), &mode) == nil
}
