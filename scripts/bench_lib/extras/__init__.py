"""The measurements that `--extra` selects."""
