# shellcheck shell=bash
work() { append_rows; }
