"""Stops a move halfway."""


def stop_at(stage):
    def report(line):
        if line.startswith(stage):
            raise KeyboardInterrupt

    return report
