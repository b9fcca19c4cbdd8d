package main

func pictures() []*picture {
	return []*picture{
		bootstrapPicture(), applyPicture(), guardPicture(), speedPicture(),
		terminalPicture("plan", "A plan on a terminal", ""),
		terminalPicture("first-apply", "An apply to twelve hosts", " 3 of 12 done"),
		undoPicture(),
		terminalPicture("apply", "An apply on a terminal", ""),
		terminalPicture("lockout", "A host locks itself out, and returns", ""),
	}
}

// bootstrapPicture is a table with a column for each phase.
func bootstrapPicture() *picture {
	p := &picture{name: "bootstrap", title: "The phases of a bootstrap", width: 900, height: 440}
	const left, column, width = 130, 188, 172
	at := func(i int) int { return left + column*i }
	for i, name := range []string{"[cycle 1/2]", "[wait]", "[migrate]", "[cycle 2/2]"} {
		p.text("head", at(i)+width/2, 28, "middle", name)
	}
	for i, row := range [][]string{{"OpenTofu"}, {"the state", "server's node"}, {"the other", "nodes"}, {"the state"}} {
		p.text("head", 12, 80+i*100-9*(len(row)-1), "start", row...)
	}
	const h = 66
	row := func(i int) int { return 44 + 100*i }
	p.box(plain, at(0), row(0), width, h, "plan and apply", "of one node (-target)")
	p.box(plain, at(2), row(0), width, h, "plan of the same node", "must be empty")
	p.box(plain, at(3), row(0), width, h, "plan and apply", "of the whole graph")
	p.box(remote, at(0), row(1), width, h, "its system is copied,", "tried and confirmed")
	p.box(remote, at(1), row(1), width, h, "its state server starts", "and must answer")
	p.box(remote, at(2), row(1), width, h, "lock it, copy the state", "and compare")
	p.box(remote, at(3), row(1), width, h, "serves the state")
	p.box(remote, at(3), row(2), width, h, "are deployed")
	p.box(stored, at(0), row(3), 2*column-column+width, h, "terraform.tfstate", "in the working directory of this machine")
	p.box(stored, at(2), row(3), width, h, "on both, then the", "local file is renamed")
	p.box(stored, at(3), row(3), width, h, "on the server")
	p.arrow("", at(0)+width/2, row(0)+h, at(0)+width/2, row(1))
	p.arrow("", at(0)+width, row(1)+h/2, at(1), row(1)+h/2)
	p.arrow("", at(1)+width, row(1)+h/2, at(2), row(1)+h/2)
	p.arrow("", at(2)+width/2, row(1), at(2)+width/2, row(0)+h)
	p.arrow("", at(1)+width, row(3)+h/2, at(2), row(3)+h/2)
	p.arrow("", at(2)+width/4, row(3), at(2)+width/4, row(1)+h)
	p.arrow("", at(2)+width, row(3)+h/2, at(3), row(3)+h/2)
	p.arrow("", at(2)+width, row(0)+h/2, at(3), row(0)+h/2)
	p.arrow("", at(3)+width/4, row(0)+h, at(3)+width/4, row(1))
	p.arrow("", at(3)+width-18, row(0)+h, at(3)+width-18, row(2))
	p.text("note", at(0), 428, "start", "If it is interrupted, run the same command again. It continues where it stopped.")
	return p
}

// applyPicture shows the programs and the data of an apply.
func applyPicture() *picture {
	p := &picture{name: "apply", title: "The data flow of an apply", width: 900, height: 520}
	p.box(area, 180, 16, 470, 488, "tf-hosts, one process")
	p.box(stored, 12, 60, 140, 60, "tf-hosts.json", "and variables")
	p.box(stored, 12, 165, 140, 60, "the Nix files", "of the systems")
	p.box(stored, 12, 385, 140, 78, "working directory:", "ledger, journal,", "verdict.json")
	p.box(plain, 210, 60, 170, 60, "main process:", "setup → graph, verdict")
	p.box(plain, 210, 165, 170, 60, "nix: evaluate, build", "(a child process)")
	p.box(plain, 450, 60, 170, 60, "OpenTofu", "(a child process)")
	p.box(plain, 450, 165, 170, 60, "provisioner's command:", "tf-hosts run (a child)")
	p.box(plain, 450, 275, 170, 60, "runner:", "deploys a node")
	p.box(plain, 210, 395, 170, 60, "relay:", "journal, checks, retries")
	p.box(plain, 450, 395, 170, 60, "connection pool:", "one per host")
	p.box(area, 690, 16, 198, 250, "a node")
	p.box(remote, 706, 60, 166, 50, "nix-store: the closure")
	p.box(remote, 706, 130, 166, 50, "a unit: the activation")
	p.box(remote, 706, 200, 166, 50, "profile, boot default")
	p.box(area, 690, 330, 198, 160, "the backend")
	p.box(remote, 706, 395, 166, 60, "the state,", "its lock")
	p.arrow("", 152, 90, 210, 90)
	p.arrow("", 380, 90, 450, 90)
	p.text("note", 415, 82, "middle", "graph")
	p.arrow("", 152, 195, 210, 195)
	p.arrow("", 295, 120, 295, 165)
	p.arrow("", 535, 120, 535, 165)
	p.arrow("", 535, 225, 535, 275)
	p.text("note", 545, 254, "start", "0600 socket")
	p.arrow("", 380, 195, 415, 195, 415, 290, 450, 290)
	p.text("note", 422, 250, "start", "built systems")
	p.arrow("", 535, 335, 535, 395)
	p.arrow("both", 480, 120, 480, 140, 395, 140, 395, 410, 380, 410)
	p.text("note", 388, 372, "end", "state and lock, over", "127.0.0.1 with a token")
	p.arrow("", 210, 425, 152, 425)
	p.text("note", 192, 474, "start", "saves each state first")
	p.arrow("", 450, 320, 300, 320, 300, 345, 82, 345, 82, 385)
	p.text("note", 240, 338, "middle", "verdict")
	p.arrow("", 620, 410, 660, 410, 660, 85, 706, 85)
	p.arrow("", 660, 155, 706, 155)
	p.text("note", 666, 302, "start", "SSH")
	p.arrow("", 789, 180, 789, 200)
	p.arrow("both", 380, 440, 415, 440, 415, 478, 789, 478, 789, 455)
	p.text("note", 424, 494, "start", "HTTP, directly or over a node's SSH")
	return p
}

// guardPicture shows an activation, and what causes a rollback.
func guardPicture() *picture {
	p := &picture{name: "guard", title: "A guarded activation", width: 900, height: 300}
	const w, h = 128, 62
	x := func(i int) int { return 14 + 149*i }
	for i, lines := range [][]string{
		{"record what runs,", "profile, boot default"},
		{"run the new", "system on trial"},
		{"wait 90 s for", "a confirmation"},
		{"new connection,", "health checks"},
		{"confirmed"},
		{"profile, then", "boot default"},
	} {
		kind := remote
		if i == 3 || i == 4 {
			kind = plain
		}
		p.box(kind, x(i), 60, w, h, lines...)
		if i > 0 {
			p.arrow("", x(i-1)+w, 91, x(i), 91)
		}
	}
	p.box(danger, x(1), 200, 4*149+w, 56, "the host restores the old system, the profile and the boot default: rolled_back")
	for i, why := range []string{"switch failed", "not confirmed", "a check failed", "", "disk full"} {
		if why == "" {
			continue
		}
		at := x(i+1) + w/2
		p.arrow("back", at, 122, at, 200)
		p.text("note", at+6, 165, "start", why)
	}
	p.text("note", x(0), 36, "start", "green: the host, which needs no connection for this · blue: tf-hosts")
	p.text("note", x(0), 284, "start", "In the worst case, this takes 15 min for the activation, 90 s for the confirmation and 15 min for the rollback.")
	return p
}
