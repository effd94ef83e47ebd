// Package console serves the web console: static files that are built into the binary.
//
// The console has no data and no rights of its own. Its page calls the member's documented HTTP APIs as the user who logged in, so
// the access table and the users' roles decide what the page can do. A [Mode] only decides which controls the page offers.
//
// The sources are in ui, which has a README. "go generate" bundles them into dist. That folder is committed, so a plain "go build"
// includes the console, and a test fails when it differs from what the sources give.
package console

//go:generate go -C ui run . ../dist
