"""Runs and operates the store: command line, processes, keeper, admin API and console."""
