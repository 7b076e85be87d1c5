"""What several data sets share: reading, converting and checking examples."""
