// Package console serves the web console, a set of static files embedded in the binary.
//
// The console has no data or privileges of its own. The page calls the member's documented HTTP
// APIs as the logged-in user, so the routes' access rules and the user's roles determine its
// permissions. A [Mode] only selects the controls that the page shows.
//
// The sources are in ui, which has a README. "go generate" bundles them into dist. That directory
// is committed, so a plain "go build" includes the console, and a test fails if it is out of date.
package console

//go:generate go -C ui run . ../dist
