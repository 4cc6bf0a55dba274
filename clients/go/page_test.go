package seriatim

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// wrapper completes a block that is not a whole program.
const wrapper = `package main

import ("context"; "errors"; "fmt"; "log"; "os"; "os/signal"; "strconv"; "syscall"; "testing"; "time")
import ("seriatim.example/seriatim"; "seriatim.example/seriatim/seriatimtest")

var _, _, _, _, _, _, _ = errors.Is, fmt.Print, os.Getenv, strconv.Itoa, time.Now, testing.Short, seriatimtest.Open
var _, _ = signal.Notify, syscall.SIGTERM

func main() {
	ctx := context.Background()
	client, err := seriatim.Connect(ctx, "127.0.0.1:7600")
	if err == nil {
		defer client.Close()
		err = block(ctx, client)
	}
	if err != nil {
		log.Fatal(err)
	}
}

func block(ctx context.Context, client *seriatim.Client) error {
%s}
`

var forTables = strings.NewReplacer("client", "db", "Client", "DB", "Connect", "OpenTables", "7600", "7650")

// Each block becomes a package of one program, because linking is the slow part. A comment "// prints: TEXT" is checked.
func TestTheBlocksOfThePagesRun(t *testing.T) {
	address, tables, dir := realServer(t), realTableServer(t), t.TempDir()
	write := func(name, text string) {
		path := filepath.Join(dir, name)
		check(t, os.MkdirAll(filepath.Dir(path), 0o700))
		check(t, os.WriteFile(path, []byte(text), 0o600))
	}
	var pages string
	for _, page := range []string{root + "/docs/go.md", "SEQUENCER.md", "README.md"} {
		pages += string(must(os.ReadFile(page)))
	}
	blocks := regexp.MustCompile("(?s)```go\n(.*?)```").FindAllStringSubmatch(pages, -1)
	equal(t, len(blocks) > 15, true)
	var imports, mains string
	var participant int
	for i, block := range blocks {
		program := block[1]
		switch {
		case strings.Contains(program, "func (*coins) Rollback"):
			participant = i
		case strings.HasPrefix(program, "package main"):
		case strings.HasPrefix(program, "func "): // A declaration is only compiled.
			program = fmt.Sprintf(forTables.Replace(wrapper), "return nil\n") + program
		case strings.Contains(program, "client."):
			program = fmt.Sprintf(wrapper, program)
		default:
			program = fmt.Sprintf(forTables.Replace(wrapper), program)
		}
		program = strings.NewReplacer("package main", "package block", "127.0.0.1:7600", address, "127.0.0.1:7650", tables).Replace(program)
		write(fmt.Sprintf("b%d/block.go", i), program+"\nvar Main = main\n")
		imports += fmt.Sprintf("import b%d \"page/b%[1]d\"\n", i)
		mains += fmt.Sprintf("\"%d\": b%[1]d.Main,", i)
	}
	write("main.go", fmt.Sprintf("package main\nimport \"os\"\n%sfunc main() { map[string]func(){%s}[os.Args[1]]() }\n", imports, mains))
	const module = "seriatim.example/seriatim"
	write("go.mod", fmt.Sprintf("module page\ngo 1.27\nrequire %s v0.1.0\nreplace %[1]s => %q\n", module, must(os.Getwd())))
	run := func(command ...string) string {
		process := exec.Command(command[0], command[1:]...)
		process.Dir = dir
		output, err := process.CombinedOutput()
		if err != nil {
			t.Fatalf("%v: %v\n%s", command, err, output)
		}
		return string(output)
	}
	run("go", "build", "-o", "page", ".")
	for i, block := range blocks {
		want := ""
		for _, line := range regexp.MustCompile(`// prints: (.*\n)`).FindAllStringSubmatch(block[1], -1) {
			want += line[1]
		}
		equal(t, run(filepath.Join(dir, "page"), fmt.Sprint(i)), want)
	}
	t.Run("the participant leaves nothing invalid after a refused commit", func(t *testing.T) {
		client := connect(t, address)
		rival := must(client.Begin(ctx, Deferred()))
		check(t, rival.Write("alice"))
		must(rival.Record(ctx, map[string][]byte{"bern": []byte("holds the key until it is applied")}))
		equal(t, strings.HasPrefix(run(filepath.Join(dir, "page"), fmt.Sprint(participant)), NotCommitted.String()), true)
		equal(t, must(client.State(ctx)).Invalid, 0)
	})
}
