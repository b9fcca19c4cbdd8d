// Package remote connects to hosts over SSH and runs programs on them.
//
//	pool := remote.NewPool(remote.Config{KnownHosts: "work/known_hosts"})
//	defer pool.Close()
//	conn, err := pool.Dial(ctx, remote.Target{Name: "prod.app1", Host: "10.0.0.7", User: "root"})
//	…
//	res, err := conn.Run(ctx, remote.Command{Script: `test -e "$1"`, Args: []string{path}})
//
// To see how a connection is made, read dial.go; to see how a program is run on it, read
// shell.go. local.go has the connection to this machine. The settings that a Target leaves open come from the user's OpenSSH
// configuration, which "ssh -G" reads. The ssh program makes no connections.
//
// The package does not reconnect by itself, because only the caller knows which commands
// can be repeated. It never accepts a changed host key and never offers a refused key
// again. It asks no questions, except that SSH_ASKPASS asks for the passphrase of a key.
package remote
