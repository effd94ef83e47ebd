// Package agent tests a host's agent: its enrollment, its permissions and those of its local
// programs.
package agent
