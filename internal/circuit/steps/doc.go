// Package steps configures Linux hosts: it manages files, packages, services and users, and runs commands.
//
// Start with converge.go: it takes one step through the five operations observe, diff, plan, apply and verify. Each
// type of step has a file of its own, such as link.go, with its attributes. The scripts that read and change the
// target on the host are in a directory of the same name, such as scripts/link, unless they have only a few lines.
// type.go explains what a type consists of, and attribute.go has what several types share.
//
// query.go puts the scripts that read any number of steps into one round trip, and change.go does that for a change and
// the reading after it. Their scripts can use the shell functions of scripts/path.sh for files, and of
// scripts/receipt/functions.sh to record a change. guard.go runs a change on trial if the login depends on it. pass.go runs
// the steps of a circuit without OpenTofu.
//
//	t, err := steps.Lookup("file")
//	step := t.New(steps.Values{"path": "/etc/motd", "content": "hello\n"})
//	host := steps.NewHost(steps.Config{Name: "web1", Dial: dial, Become: true})
//	defer host.Close()
//	result := host.Converge(ctx, step)
//
// The scripts are for a POSIX shell. Values reach them as quoted words or on stdin, and are never part of a format, a
// pattern or a program. A step that writes a file as root does not follow links of other users; see scripts/path.sh.
package steps
