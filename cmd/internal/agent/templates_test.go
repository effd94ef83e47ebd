package agent

import (
	"os"
	"testing"
)

func TestAnEmptyTemplateFailsOnlyItsOwnFile(t *testing.T) {
	f := newFixture(t)
	settings := func(second string) string {
		return "templates: [{source: in, dest: first}, {contents: " + second + ", dest: second}]\n"
	}
	awaitFile := func(name, want string) {
		f.await(name+" contains "+want, func() bool {
			got, _ := os.ReadFile(f.path(name))
			return string(got) == want
		})
	}
	f.write("in", "one")
	f.start(settings("one"))
	awaitFile("first", "one")

	f.write("in", "")
	f.configure(settings("two"))
	f.wantFailure("is empty", "reload")
	awaitFile("second", "two")

	f.start(settings("three"))
	awaitFile("second", "three")
	f.awaitProblem("templates", "is empty")
	awaitFile("first", "one")

	f.write("in", "four")
	f.done(f.command("reload"))
	awaitFile("first", "four")
	f.awaitNoProblem("templates")
}

func TestAReloadThatAddsTemplatesAsksForARestart(t *testing.T) {
	f := newFixture(t)
	f.start(withHTTP)
	f.configure(withHTTP + "templates: [{contents: x, dest: out}]\n")
	f.wantFailure("restart", "reload")
}

func TestTheAgentStartsDespiteATemplateWithAnUnknownUser(t *testing.T) {
	f := newFixture(t)
	f.start("templates: [{contents: a, dest: first, user: no-such-user}, {contents: b, dest: second}]\n")
	f.awaitProblem("templates", "no-such-user")
	f.await("the other file", func() bool {
		got, _ := os.ReadFile(f.path("second"))
		return string(got) == "b"
	})
}
