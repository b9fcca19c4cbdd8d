circuit "a" {
  hosts = {
  step "x" {
