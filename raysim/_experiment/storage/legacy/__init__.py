"""What folders of earlier formats lack, inferred from what they have."""
